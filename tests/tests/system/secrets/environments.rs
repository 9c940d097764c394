//! Tests the commands that import, edit, compare and use a whole folder.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use coffer_tests::node::clean_command;
use coffer_tests::vault_api::create_token_with_role;
use coffer_tests::wire::{Wire, field, varint_field};
use coffer_tests::{Node, Run, binaries, cluster, wait_until};

use crate::access::people::{Person, as_root, assert_refused, serving_nodes, words};
use crate::cli::screens::type_in_terminal;

/// A `.env` file with every kind of quoting, and no variable references.
pub(crate) const QUOTED_FILE: &str = concat!(
    r#"# A comment
PLAIN=two words # and a comment
export HASH=a#b
EMPTY=
SINGLE='$HOME \n "x" # y'
DOUBLE="it's \"x\"\t\\ \$y $$z"
LINES="one
two\n"
KEY='-----BEGIN-----
abc==
-----END-----'
Mixed__Case= padded
PRICE=5$
PYTHONUNBUFFERED=1
"#,
    "UNICODE=gr\u{fc}\u{df} \u{1f511}\r\n"
);

/// Runs a shell script in the node's scratch directory.
pub(crate) fn shell(node: &Node, script: &str) -> Run {
    let mut shell = clean_command(Path::new("sh"));
    shell.args(["-ec", script]).current_dir(node.scratch().dir()).env_clear();
    shell.env("PATH", format!("{}:/usr/bin:/bin", binaries::programs().display()));
    shell.env("HOME", node.scratch().dir());
    shell.env("COFFER_HOST", format!("unix://{}", node.socket().display()));
    Run::execute(&mut shell, b"")
}

#[track_caller]
pub(crate) fn import(node: &Node, folder: &str, text: &str) -> Run {
    import_with_flags(node, "", folder, text)
}

#[track_caller]
pub(crate) fn import_and_wait(node: &Node, folder: &str, text: &str) -> Run {
    import_with_flags(node, "--wait", folder, text)
}

#[track_caller]
fn import_with_flags(node: &Node, flags: &str, folder: &str, text: &str) -> Run {
    let line = format!("import env --rotate {flags} --prefix {folder} -");
    let run = node.coffer_with_input(&words(&line), text.as_bytes());
    assert_eq!(run.code, Some(0), "{run:?}");
    run
}

/// Edits `prod/` with a script for `sed`.
pub(crate) fn edit(node: &Node, script: &str) -> Run {
    shell(node, &format!("EDITOR=\"sed -i '{script}'\" coffer secret edit --yes --wait prod/"))
}

/// Runs the command that a change has printed for undoing it.
#[track_caller]
pub(crate) fn undo(node: &Node, change: &Run, flags: &str) {
    let command = change.stdout.lines().find(|line| line.starts_with("  coffer secret "));
    let command = command.unwrap_or_else(|| panic!("no undo command: {change:?}"));
    shell(node, &format!("{command} {flags}")).assert_success();
}

#[track_caller]
fn contents(node: &Node, folder: &str) -> String {
    as_root(node, &format!("secret read {folder}")).replace('\n', " ")
}

#[test]
fn env_import_creates_secrets_and_reports_skips() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let text = b"DB=one\nEMPTY=\nURL=x-$HOST\nDB='two'\nHOME\n";
    let line = "import env -l from=env --format {{.Source}}|{{.Name}}|{{.Result}}|{{.Detail}} -";
    let expected = "line 1||skipped|DB is redefined on line 4\n\
        line 2||skipped|EMPTY is empty, which needs a --prefix with a '/'\n\
        line 3|URL|created|'$' was not expanded: check this value\n\
        line 4|DB|created|\n\
        line 5||skipped|HOME takes its value from the environment\n";
    let run = node.coffer_with_input(&words(line), text);
    assert!(run.stderr.contains("the '$' references in URL"), "{run:?}");
    assert_eq!((run.code, run.stdout.as_str()), (Some(0), expected));
    assert_eq!(as_root(&node, "secret read DB"), "two");
    assert_eq!(as_root(&node, "secret ls --format {{.Labels}}"), "from=env\nfrom=env");

    let text = format!("GOOD=1\nNUL=hunter2\0\nBIG={}\nA_B=1\na-b=2", "hunter2".repeat(20_000));
    let run = node.coffer_with_input(&words("import env --prefix prod/ -"), text.as_bytes());
    let error = assert_refused(run, "Nothing was imported");
    for expected in ["NUL: it contains a NUL", "BIG: it is larger", "a-b: A_B sets the same"] {
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
    assert!(import_with_flags(&node, "--dry-run", "prod/", "A=1").stdout.contains("a dry run"));
    assert_eq!(as_root(&node, "secret ls -q prod/"), "");
    assert!(import(&node, "prod/shop", "A=1").stderr.contains("is not a folder"));
}

#[test]
fn import_and_read_say_what_they_leave_out() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.scratch().file("compose.yml", b"");
    let file = node.scratch().file(".env", b"A=1\nCOMPOSE_PROJECT_NAME=shop");

    let run = node.coffer(&["import", "env", "--prefix=prod/", file.to_str().unwrap()]);
    assert!(run.stdout.contains("must stay in the file"), "{run:?}");
    assert!(run.stderr.contains("coffer import compose"), "{run:?}");

    node.coffer_with_input(&words("config create prod/app.conf -"), b"x").assert_success();
    let run = node.coffer(&words("secret read prod/"));
    assert_eq!(
        (&*run.stdout, &*run.stderr),
        ("A=1\n", "warning: configs are left out: prod/app.conf\n")
    );

    let recipient = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
    let archive = node.scratch().path("archive");
    let run = node.coffer(&["export", "-r", recipient, "-o", archive.to_str().unwrap(), "prod/"]);
    assert!(run.stdout.contains("1 secret") && run.stderr.contains("prod/app.conf"), "{run:?}");
}

#[test]
fn existing_secrets_change_only_with_rotate() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("db", b"one");
    for (flags, expected) in [
        ("--dry-run", "DB:exists\nNEW:new\n"),
        ("--dry-run --rotate", "DB:differs\nNEW:new\n"),
        ("", "DB:exists\nNEW:created\n"),
        ("--rotate", "DB:rotated\nNEW:same\n"),
        ("--rotate", "DB:same\nNEW:same\n"),
    ] {
        let line = format!("import env {flags} --format {{{{.Name}}}}:{{{{.Result}}}} -");
        let run = node.coffer_with_input(&words(&line), b"DB=two\nNEW=x");
        assert_eq!(run.assert_ok(), expected, "{flags}");
    }
    assert_eq!(as_root(&node, "secret read db@2"), "two");
}

#[test]
fn edit_through_a_follower_is_undone_by_one_command() {
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let node = &nodes[1 - cluster::leader(&[&nodes[0], &nodes[1]])];
    import(node, "prod/", "A=1\nB=2\nC=3");
    let change = edit(node, "s/A=1/A=hunter2/; s/B=2/D=/");
    assert!(change.stdout.starts_with("change  A\nremove  B\nadd     D\n"), "{change:?}");
    assert!(!format!("{change:?}").contains("hunter2"));
    assert_eq!(contents(node, "prod/"), "A=hunter2 C=3 D=");
    // Repeating the undo does not go further back.
    for _ in 0..2 {
        undo(node, &change, "");
        assert_eq!(contents(node, "prod/"), "A=1 B=2 C=3");
    }
    undo(node, &import(node, "prod/", "A=5\nE=6"), "");
    assert_eq!(contents(node, "prod/"), "A=1 B=2 C=3");
    assert_refused(edit(node, "d"), "the file is empty");
}

#[test]
fn undo_is_refused_after_a_write_that_its_caller_has_not_seen() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let index_after = |text| {
        import(&node, "prod/", text);
        as_root(&node, "secret inspect --format {{.Version.Index}} prod/A").parse().unwrap()
    };
    let indexes = ["A=1", "A=2", "A=theirs"].map(index_after);
    let restore_first = |seen_index| {
        let version = field(3, &[field(1, b"prod/A"), varint_field(2, 1)].concat());
        let batch = field(8, &[version, varint_field(7, seen_index)].concat());
        Wire::of(&node).call("/coffer.v1.Secrets/Rotate", batch)
    };
    let refusal = restore_first(indexes[1]).unwrap_err();
    assert!(refusal.message().contains("someone else changed prod/A"), "{refusal:?}");
    assert_eq!(contents(&node, "prod/"), "A=theirs");
    restore_first(indexes[2]).unwrap();
    assert_eq!(contents(&node, "prod/"), "A=1");
}

#[test]
fn edit_suggests_the_missing_slash() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    import(&node, "prod/shop/", "A=1");
    assert_refused(node.coffer(&words("secret edit prod/shop")), "coffer secret edit prod/shop/");
    assert!(!node.coffer(&words("secret edit prod/sho")).stderr.contains("folder"));
}

#[test]
fn edit_saves_nothing_after_a_concurrent_change() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "A=1\nB=2\nC=3");
    for (name, error) in [("A", "changed prod/A"), ("B", "changed prod/B"), ("D", "exists")] {
        let editor = format!(
            "echo {name}=other | coffer import env --rotate --prefix prod/ -\n\
             printf 'A=mine\nC=mine\nD=mine' >$1"
        );
        node.scratch().file("editor", editor.as_bytes());
        assert_refused(shell(&node, "EDITOR='sh editor' coffer secret edit -y prod/"), error);
    }
    assert_eq!(contents(&node, "prod/"), "A=other B=other C=3 D=other");
}

#[test]
#[ignore = "needs a terminal: run .ci/run"]
fn refused_edit_can_be_corrected_or_interrupted() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "A=1");
    // The first attempt adds a name that someone else has just taken, and the second drops it.
    let editor = "if grep -q ^B= $1; then sed -i /^B=/d $1; exit; fi
        printf other | $COFFER secret create prod/B - >/dev/null; printf 'A=2\nB=2' >$1";
    let editor = node.scratch().file("editor", editor.as_bytes());
    let coffer = format!("{} -H unix://{}", binaries::coffer().display(), node.socket().display());
    let variables = format!("VISUAL='sh {}' COFFER='{coffer}'", editor.display());
    let screen = type_in_terminal(&node, &variables, "secret edit prod/", b"y\ny\n");
    assert_eq!(contents(&node, "prod/"), "A=2 B=other", "{screen}");

    // Ctrl-C is typed once the question is on the screen.
    let script = r#"mkfifo keys; export VISUAL='sed -i s/A=2/A=3/'
        script -qefc 'coffer secret edit prod/' screen <keys >/dev/null & exec 3>keys
        until grep -qs Continue screen; do sleep 0.1; done
        printf '\003' >&3; wait $!"#;
    assert_eq!(shell(&node, script).code, Some(130));
    assert_eq!(contents(&node, "prod/"), "A=2 B=other");
}

#[test]
fn quoted_values_survive_an_edit_and_an_export() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    import(&node, "prod/", QUOTED_FILE);
    assert_eq!(edit(&node, "").assert_ok(), "Nothing was changed.\n");
    import(&node, "copy/", &as_root(&node, "secret read prod/"));
    assert_eq!(as_root(&node, "secret diff --exit-code prod/ copy/"), "The folders are the same.");
    let values: BTreeMap<String, String> =
        serde_json::from_str(&as_root(&node, "secret read --format json copy/")).unwrap();
    assert_eq!(values["LINES"], "one\ntwo\n");
    assert_eq!(values["DOUBLE"], "it's \"x\"\t\\ $y $z");
    node.create_secret("prod/BINARY", b"\xff");
    assert_eq!(edit(&node, "/BINARY/d").assert_ok(), "Nothing was changed.\n");
}

#[test]
fn diff_needs_the_permission_to_read_only_for_values() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    import(&node, "staging/", "A=1\nB=hunter2\nC=3");
    import(&node, "prod/", "A=1\nB=hunter3\nD=4");
    let diff = "secret diff staging/ prod/ --format {{.Name}}:{{.Difference}}{{.First}}";
    let missing = "C:missing in prod/\nD:missing in staging/";
    assert_eq!(as_root(&node, diff), format!("B:values differ\n{missing}"));
    assert!(as_root(&node, &format!("{diff} --show")).contains("hunter2"));
    assert_eq!(node.coffer(&words("secret diff --exit-code staging/ prod/")).code, Some(1));
    wait_until("the comparison is audited", || {
        node.coffer(&words("audit reads prod/B --format {{.Access}}")).stdout.contains("read")
    });
    let token = create_token_with_role(&node, "ci", "deployer", "prod/*");
    as_root(&node, "access grant ci reader staging/*");
    let ci = Person::without_key("ci").with_token(&node, &token);
    assert_refused(ci.coffer(diff), "pass --names");
    assert_eq!(ci.coffer(&format!("{diff} --names")).assert_ok_trimmed(), missing);
    assert_refused(ci.coffer("secret rm -y prod/"), "may not");
}

#[test]
fn folders_are_copied_moved_and_removed_reversibly() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "A=1\nB=");
    let names = || as_root(&node, "secret ls --format {{.Name}}").replace('\n', " ");
    assert_refused(node.coffer(&words("secret rm prod/")), "pass --yes");
    for (line, expected) in [
        ("secret cp prod/ new/", "new/A new/B prod/A prod/B"),
        ("secret mv prod/ new/", "new/A new/B"),
        ("secret rm -y prod/", ""),
    ] {
        let change = node.coffer(&words(line));
        assert_eq!(names(), expected, "{change:?}");
        undo(&node, &change, "");
        assert_eq!(names(), "prod/A prod/B");
    }
    as_root(&node, "secret rm -y prod/");
    as_root(&node, "secret undelete prod/");
    assert_refused(node.coffer(&words("secret rollback prod/")), "the command that it printed");
    node.create_service("web", &["prod/B"], "sleep 1000");
    assert_refused(node.coffer(&words("secret rm -y prod/")), "in use");
    assert_eq!(contents(&node, "prod/"), "A=1 B=");
}

#[test]
fn exec_needs_a_flag_only_for_dangerous_names() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    import(&node, "base/", "A=1\nB=1\nC=1\nPYTHONUNBUFFERED=1\nENV=dev");
    assert!(import(&node, "dev/", "B=2\nNODE_OPTIONS=x").stdout.contains("--allow NODE_OPTIONS"));
    let exec = |flags: &str| {
        node.coffer(&words(&format!("exec --folder base/ --folder dev/ {flags} -- printenv A B C")))
    };
    assert_refused(exec(""), "pass --allow NODE_OPTIONS");
    assert_eq!(exec("--allow NODE_OPTIONS -e C=3").assert_ok(), "1\n2\n3\n");
    import(&node, "dev/", "ENV='$(id)'");
    assert_refused(exec("--allow NODE_OPTIONS"), "pass --allow ENV");
}

#[test]
#[ignore = "needs a terminal: run .ci/run"]
fn project_file_is_approved_again_whenever_it_changes() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    import(&node, "dev/", "A=development");
    import(&node, "prod/", "A=production");
    fs::create_dir_all(node.scratch().path("app/src")).unwrap();
    let exec = || shell(&node, "cd app/src; coffer exec -- printenv A");
    let respond = |response: &[u8]| {
        let setup = format!("cd {0}/app; env -i HOME={0}", node.scratch().dir().display());
        type_in_terminal(&node, &setup, "exec -- printenv A", response)
    };
    assert_refused(exec(), ".coffer.yml");
    for (folder, value) in [("dev/", "development"), ("prod/", "production")] {
        node.scratch().file("app/.coffer.yml", format!("folders: [{folder}]").as_bytes());
        assert!(!respond(b"n\n").contains(value));
        assert_refused(exec(), "Approve that once in a terminal");
        let screen = respond(b"y\n");
        assert!(screen.contains(folder) && screen.contains(value), "{screen}");
        assert_eq!(exec().assert_ok_trimmed(), value);
    }
    for setting in ["host: evil.example", "allow: [PATH]"] {
        node.scratch().file("app/.coffer.yml", format!("folders: [prod/]\n{setting}").as_bytes());
        assert_refused(exec(), "must contain only a list");
    }
}

#[test]
fn remote_run_points_to_exec() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let token = create_token_with_role(&node, "dev", "developer", "*");
    let run = Person::without_key("dev").with_token(&node, &token).coffer("run -- true");
    assert!(run.stderr.contains("use 'coffer exec'"), "{run:?}");
}
