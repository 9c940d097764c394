//! Tests for `coffer doctor` that work on any machine, without a daemon or privileges.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::Value;

/// Runs `coffer doctor` and returns its JSON output and exit code.
fn doctor(args: &[&str]) -> (Value, Option<i32>) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_coffer"));
    command.env_remove("COFFER_HOST").args(["-H", "unix:///nowhere/coffer.sock", "doctor"]);
    let output = command.args(["--format", "json"]).args(args).output().expect("run coffer");
    assert!(output.stderr.is_empty(), "{output:?}");
    let report = serde_json::from_slice(&output.stdout).expect("the output should be JSON");
    (report, output.status.code())
}

fn finding<'a>(report: &'a Value, check: &str) -> &'a Value {
    let findings = report["Findings"].as_array().expect("Findings should be an array");
    findings
        .iter()
        .find(|finding| finding["Check"] == check)
        .unwrap_or_else(|| panic!("{check}: {report}"))
}

#[test]
fn doctor_reports_findings_hints_and_exit_code() {
    let name = format!("coffer-doctor-{}", std::process::id());
    let dir = std::env::temp_dir().join(name);
    fs::create_dir(&dir).unwrap();
    let state_dir = dir.join("state");
    let path = state_dir.to_str().unwrap();
    // Derive a loopback address from the PID to avoid conflicts.
    let [.., second, third] = std::process::id().to_be_bytes();
    let addr = format!("127.66.{second}.{third}:2377");
    let args = ["--state-dir", path, "--listen-addr", &addr];
    let (report, code) = doctor(&args);
    let findings = report["Findings"].as_array().unwrap();
    for finding in findings {
        let is_fine = finding["Grade"] == "fine";
        assert_eq!(
            finding["Hint"] == "",
            is_fine,
            "expected a hint exactly when there is a problem: {finding}"
        );
        assert_ne!(finding["Message"], "", "{finding}");
    }
    for check in
        ["kernel", "FUSE", "locked memory", "descriptors", "swap", "core dumps", "clock", "flush"]
    {
        finding(&report, check);
    }
    assert_eq!(finding(&report, "state")["Grade"], "fine", "{report}");
    assert_eq!(finding(&report, "node port")["Grade"], "fine", "{report}");
    assert_eq!(finding(&report, "socket")["Grade"], "fine", "{report}");
    let is_bad = |report: &Value| {
        report["Findings"].as_array().unwrap().iter().any(|finding| finding["Grade"] == "bad")
    };
    assert_eq!(code, Some(i32::from(is_bad(&report))), "{report}");
    assert_eq!(report["Healthy"], !is_bad(&report));

    fs::create_dir(&state_dir).unwrap();
    fs::set_permissions(&state_dir, fs::Permissions::from_mode(0o755)).unwrap();
    let (report, code) = doctor(&args);
    assert_eq!((code, &report["Healthy"]), (Some(1), &false.into()), "{report}");
    let state = finding(&report, "state");
    assert_eq!(state["Grade"], "bad");
    assert_eq!(state["Hint"], format!("chmod 0700 {path}"));
    assert!(fs::read_dir(&state_dir).unwrap().next().is_none(), "doctor left files behind");
    fs::remove_dir_all(&dir).unwrap();
}
