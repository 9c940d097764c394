//! Moves random projects, and checks that each program gets what it got before.
//! `COFFER_PROJECTS` sets their number, and `COFFER_SEED` repeats a run.

use std::fmt::Write as _;

use coffer_tests::disk::random::SeededRng;

use super::*;
use crate::volumes::compose::node_for_engine;

const NAMES: [&str; 6] = ["A", "B", "C", "D", "E", "F"];
const ENV_FILES: [&str; 3] = [".env", "app.env", "conf/db.env"];

/// The pieces of a value, as they are written between double quotes.
const PIECES: [&str; 14] =
    ["x", "7", " ", "$$", "'", "\\\"", "\\\\", "\\n", "\n", "ä€", "#", "}", "{coffer:", "=@:/"];
/// The ways to use a variable, in which `N` stands for its name.
const USES: [&str; 6] = ["${N}", "$N", "${N:-none}", "${N:+set}", "a://${N}:${A}@b", "$${N}"];

struct Generator(SeededRng);

impl Generator {
    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.0.below(choices.len())]
    }

    fn usage(&mut self) -> String {
        let name = self.pick(&NAMES);
        self.pick(&USES).replace('N', name)
    }

    fn env_file(&mut self) -> String {
        let mut text = String::new();
        for _ in 0..2 + self.0.below(6) {
            let value = match self.0.below(7) {
                0 => String::new(),
                1 => format!("\"{}\"", self.usage()),
                2 => format!("'{} $A \"'", self.0.next_u64()),
                3 => format!("{} # comment", self.0.next_u64()),
                _ => format!("\"{}\"", [(); 4].map(|()| self.pick(&PIECES)).concat()),
            };
            writeln!(text, "{}{}={value}", self.pick(&["", "", "export "]), self.pick(&NAMES))
                .unwrap();
        }
        text
    }

    fn service(&mut self) -> String {
        let files: Vec<_> = ENV_FILES.into_iter().filter(|_| self.0.next_bool()).collect();
        let [renamed, passed] = [(); 2].map(|()| self.pick(&NAMES));
        let mut text = format!(
            "{{<<: *app, env_file: {files:?}, environment: [\"{renamed}={}\"",
            self.usage()
        );
        if passed != renamed {
            write!(text, ", {passed}").unwrap();
        }

        let usage = self.usage();
        match self.0.below(5) {
            0 => write!(text, "], labels: [\"a={usage}\"]}}"),
            1 => write!(text, "], healthcheck: {{test: [CMD, 'true', \"{usage}\"]}}}}"),
            2 => write!(text, "], command: \"run {usage}\"}}"),
            _ => write!(text, "], command: [\"{usage}\"]}}"),
        }
        .unwrap();
        text
    }
}

#[test]
#[ignore = "generates projects: run .ci/long variables"]
fn generated_projects_keep_their_variables_and_arguments() {
    let count = std::env::var("COFFER_PROJECTS").map_or(25, |text| text.parse().unwrap());
    let mut generator = Generator(SeededRng::new(SeededRng::seed()));

    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    prepare(&engine, &node);

    let mut moved = 0;
    for number in 0..count {
        let app = App::new(&engine, &node, [OLDEST, USUAL, NEWEST][number % 3]);
        ENV_FILES.iter().for_each(|name| app.write(name, &generator.env_file()));
        let [a, b] = [(); 2].map(|()| generator.service());
        app.write("compose.yml", &format!("services:\n  a: {a}\n  b: {b}\n"));

        // An odd number of quotes in a command is invalid with or without Coffer.
        let project = app.output("tail -n +1 compose.yml .env app.env conf/db.env");
        if app.run("docker compose config").code != Some(0) {
            continue;
        }
        let before = app.start("docker compose");

        let run = app.run(&IMPORT.replace("shop", &format!("app{number}")));
        if !run.stderr.contains("no value that can move") {
            assert_eq!(run.code, Some(0), "{project}\n{run:?}");
            moved += run.stdout.matches(" new ").count();
            assert_eq!(app.start("docker compose"), before, "{project}");

            app.output("coffer export compose --yes");
            assert_eq!(app.start("docker compose"), before, "after the export of {project}");
        }
        app.remove_containers();
    }

    println!("{moved} values moved in {count} projects");
    assert!(moved > 2 * count);
}
