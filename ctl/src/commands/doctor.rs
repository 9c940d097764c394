//! `coffer doctor`: checks this machine's setup and suggests fixes. Works without a daemon.

mod cluster;
mod findings;
mod flushes;
mod probe;
mod production;

use std::path::Path;

use coffer_core::environment::SOCKET;
use serde::Serialize;
use serde_json::json;

use crate::args::DoctorArgs;
use crate::commands::volume::setup;
use crate::exit::Failure;
use crate::host::Host;
use crate::lines::is_json_format;
use crate::out;
use crate::page::{Page, Tone};

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Grade {
    Fine,
    /// The setup works, but could be faster or safer.
    Poor,
    /// The setup is broken or unsafe.
    Bad,
    /// The check could not be run, usually because this user lacks permission.
    Unseen,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Finding {
    check: &'static str,
    grade: Grade,
    /// A description of what was found.
    message: String,
    /// The suggested fix, or empty if none is needed.
    hint: String,
}

impl Finding {
    fn fine(check: &'static str, message: impl Into<String>) -> Self {
        Self { check, grade: Grade::Fine, message: message.into(), hint: String::new() }
    }

    fn poor(check: &'static str, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { check, grade: Grade::Poor, message: message.into(), hint: hint.into() }
    }

    fn bad(check: &'static str, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { check, grade: Grade::Bad, message: message.into(), hint: hint.into() }
    }

    fn unseen(check: &'static str, message: impl Into<String>) -> Self {
        let hint = "run it again as root".to_owned();
        Self { check, grade: Grade::Unseen, message: message.into(), hint }
    }
}

/// Runs the checks and prints the findings.
pub(crate) async fn run(host: &Host, args: &DoctorArgs) -> Result<(), Failure> {
    if args.time_flushes {
        return Ok(flushes::time_flushes(&args.state_dir)?);
    }

    let is_json = is_json_format(args.format.as_deref())?;
    let findings = if args.production {
        production::check(host, &args.ignore).await?
    } else {
        let mut findings = run_checks(host.path(), args);
        findings.extend(check_runtime(host).await);
        findings.extend(cluster::check(host).await);
        findings
    };

    if is_json {
        out::text(findings_to_json(&findings))?;
    } else {
        render_findings(Page::for_stdout(), &findings).print()?;
    }

    let is_bad = findings.iter().any(|finding| finding.grade == Grade::Bad);
    if is_bad { Err(Failure::silent(1)) } else { Ok(()) }
}

fn run_checks(socket: &Path, args: &DoctorArgs) -> Vec<Finding> {
    let mut findings = vec![findings::kernel(&probe::kernel()), findings::fuse(probe::fuse())];
    findings.extend(probe::user_namespaces().map(findings::user_namespaces));
    findings.push(findings::locked_memory(probe::locked_memory()));
    findings.push(findings::descriptors(probe::descriptors()));
    findings.push(findings::swap(probe::swap().as_deref()));
    findings.push(findings::core_dumps(probe::core_pattern().as_deref()));
    findings.push(findings::clock(probe::clock()));
    findings.push(findings::space(probe::space(&args.state_dir)));
    findings.push(findings::file_system(probe::file_system(&args.state_dir).as_deref()));
    findings.push(findings::flush(flushes::measure(&args.state_dir)));
    findings.push(findings::port(probe::port(args.listen_addr), args.listen_addr));
    findings.push(findings::state_dir(&args.state_dir, probe::file_info(&args.state_dir)));

    // A dedicated manager's socket is behind a symlink.
    let entry = probe::file_info(&socket.canonicalize().unwrap_or_else(|_| socket.to_owned()));
    findings.push(findings::socket(socket, entry, probe::may_connect(socket)));
    findings
}

/// Checks that Docker can give containers variables, if Docker or the daemon is set up for that.
/// Returns `None` if there is no daemon, or if neither is set up.
async fn check_runtime(host: &Host) -> Option<Finding> {
    const CHECK: &str = "docker runtime";
    const HINT: &str = "run as root: coffer volume setup-docker";

    let serves_volumes = host.path().with_file_name(SOCKET).exists();
    if !serves_volumes {
        // That is a problem only if there is a daemon, and Docker is set up to use it.
        if !host.path().exists() || !matches!(setup::registered_program().await, Ok(Some(_))) {
            return None;
        }
        let problem = "set up, but cofferd does not serve volumes to Docker";
        return Some(Finding::poor(CHECK, problem, setup::DRIVER_HINT));
    }

    Some(match setup::registered_program().await {
        Ok(Some(program)) if program.is_file() => {
            Finding::fine(CHECK, "containers can get variables")
        }
        Ok(Some(program)) => {
            let program = program.display();
            let problem = format!("{program} is missing, so its containers cannot start or stop");
            Finding::bad(CHECK, problem, HINT)
        }
        Ok(None) => {
            Finding::poor(CHECK, "not set up, so containers get files but no variables", HINT)
        }
        Err(error) => Finding::unseen(CHECK, error.to_string()),
    })
}

fn findings_to_json(findings: &[Finding]) -> String {
    let is_bad = findings.iter().any(|finding| finding.grade == Grade::Bad);
    format!("{}\n", json!({ "Healthy": !is_bad, "Findings": findings }))
}

fn render_findings(mut page: Page, findings: &[Finding]) -> Page {
    for finding in findings {
        let (mark, tone) = match finding.grade {
            Grade::Fine => ("  ", Tone::Plain),
            Grade::Poor => ("! ", Tone::Warning),
            Grade::Bad => ("!!", Tone::Bad),
            Grade::Unseen => ("? ", Tone::Faint),
        };
        page.entry(tone, &format!("{mark} {:<14} ", finding.check), &finding.message);
        if !finding.hint.is_empty() {
            page.entry(Tone::Plain, &format!("   {:<14} ", ""), &finding.hint);
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_and_hints_get_separate_lines() {
        let findings = [
            Finding::fine("kernel", "6.18"),
            Finding::bad("clock", "it is\nwrong", "set it"),
            Finding::unseen("socket", "closed"),
        ];
        let page = render_findings(Page::default(), &findings);
        assert_eq!(
            page.as_str(),
            "   kernel         6.18\n!! clock          it is wrong\n                  set it\n\
             ?  socket         closed\n                  run it again as root\n"
        );
        let json: serde_json::Value = serde_json::from_str(&findings_to_json(&findings)).unwrap();
        assert_eq!(
            (&json["Healthy"], &json["Findings"][1]["Grade"]),
            (&false.into(), &"bad".into())
        );
        assert!(findings_to_json(&findings[..1]).contains("\"Healthy\":true"));
    }
}
