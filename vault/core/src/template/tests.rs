//! Tests for template output, errors and resource limits.

use std::collections::BTreeMap;

use super::*;
use crate::id::ServiceId;
use crate::labels::Labels;

fn task_metadata(slot: u64) -> TaskMetadata {
    let labels =
        BTreeMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())]);
    let labels = Labels::parse(labels).unwrap();
    let service = ServiceId::from_entropy([1; 17]);
    TaskMetadata { service, service_name: "web".to_owned(), labels, slot, team: String::new() }
}

fn render_in_slot(slot: u64, text: &str) -> Result<String, Fault> {
    let facts = task_metadata(slot);
    let data = TemplateData {
        task: TaskId::from_entropy([2; 17]),
        facts: &facts,
        node_id: "node1",
        hostname: "host",
        os: "linux",
        architecture: "x86_64",
    };
    let mut resolver = |lookup: TemplateLookup, name: &str| match (lookup, name) {
        (TemplateLookup::Value(Class::Secret), "password") => {
            Some(b"pass\"word {{.Task.ID}}".to_vec())
        }
        (TemplateLookup::Value(Class::Config), "raw") => Some(vec![0xff, 0]),
        (TemplateLookup::Variable, "PATH") => Some(b"/bin".to_vec()),
        _ => None,
    };
    let template = Template::parse(text.as_bytes()).map_err(|error| error.fault)?;
    let rendered = template
        .render(&data, Some(&mut resolver), &WorkBudget::default())
        .map_err(|error| error.fault)?;
    Ok(rendered.into_iter().map(char::from).collect())
}

fn render(text: &str) -> Result<String, Fault> {
    render_in_slot(2, text)
}

#[test]
fn swarm_fields_and_functions_are_supported() {
    let service = ServiceId::from_entropy([1; 17]);
    let task = TaskId::from_entropy([2; 17]);
    for (text, expected) in [
        ("{{.Service.ID}}", service.to_string()),
        ("{{.Service.Name}} {{.Service.Labels.a}}", "web 1".to_owned()),
        ("{{.Node.ID}} {{.Node.Hostname}}", "node1 host".to_owned()),
        ("{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}", "linux/x86_64".to_owned()),
        ("{{.Task.ID}} {{.Task.Slot}}", format!("{task} 2")),
        ("{{.Task.Name}}", format!("web.2.{task}")),
        // A secret's contents are not rendered again.
        ("{{secret \"password\"}}", "pass\"word {{.Task.ID}}".to_owned()),
        ("{{config `raw`}}", "\u{ff}\0".to_owned()),
        ("{{env \"PATH\"}}[{{env \"NO\"}}]", "/bin[]".to_owned()),
        ("{{join \"-\" .Service.Name .Task.Slot 7}}", "web-2-7".to_owned()),
    ] {
        assert_eq!(render(text), Ok(expected), "{text}");
    }
    // As in Swarm, a global service's tasks use the node ID as their slot.
    assert_eq!(render_in_slot(0, "{{.Task.Slot}}"), Ok("node1".to_owned()));
    assert_eq!(render_in_slot(0, "{{.Task.Name}}"), Ok(format!("web.node1.{task}")));
}

/// The expected output comes from Go's `text/template`.
#[test]
fn go_template_syntax_is_supported() {
    for (text, expected) in [
        ("plain } text", "plain } text"),
        ("a {{- 1 -}} b", "a1b"),
        ("a{{/* no */}}b {{- /* no */ -}} c", "abc"),
        ("{{if .Service.Labels.b}}x{{else if eq .Task.Slot \"2\" \"3\"}}y{{else}}z{{end}}", "y"),
        ("{{if not true}}x{{end}}{{if and 1 \"\"}}x{{else}}y{{end}}{{or 0 \"\" 5}}", "y5"),
        ("{{with .Service}}{{.Name}}{{$.Task.Slot}}{{end}}{{with \"\"}}x{{else}}y{{end}}", "web2y"),
        ("{{range $key, $value := .Service.Labels}}{{$key}}={{$value}};{{end}}", "a=1;b=;"),
        ("{{range .Service.Labels}}[{{.}}]{{end}}{{range 0}}x{{else}}none{{end}}", "[1][]none"),
        (
            "{{range $n := 5}}{{if eq $n 1}}{{continue}}{{end}}{{if gt $n 2}}{{break}}{{end}}{{$n}}{{end}}",
            "02",
        ),
        ("{{$x := 1}}{{if true}}{{$x = 2}}{{$x := 3}}{{end}}{{$x}}", "2"),
        (
            "{{define \"t\"}}<{{.}}>{{end}}{{template \"t\" .Service.Name}}{{template \"t\"}}",
            "<web><<no value>>",
        ),
        ("{{block \"t\" 4}}({{.}}){{end}}", "(4)"),
        ("{{.Service.Name | printf \"%s-%s\" \"a\" | len}}", "5"),
        (
            "{{(index .Service.Labels \"a\") | printf \"%05s|%-3s|%.1s\" \"x\" \"yy\"}}",
            "0000x|yy |1",
        ),
        (
            "{{printf \"%d %03d %x %X %q %t %c %v%%\" 7 -7 255 \"hi\" \"a\\n\\\"\" true 'x' 1}}",
            "7 -07 ff 6869 \"a\\n\\\"\" true x 1%",
        ),
        ("{{index .Service.Labels \"no\"}}{{len .Service.Labels}}{{slice \"abcd\" 1 3}}", "2bc"),
        ("{{printf \"%.1s|%05s\" \"\u{e9}t\" \"-a\"}}", "\u{c3}\u{a9}|000-a"),
        ("{{print 1 2 \"a\" 3}}{{println 1 \"b\"}}", "1 2a31 b\n"),
        (
            "{{html \"<a href='b'>\"}} {{js \"it's\"}} {{urlquery \"a b&c\"}}",
            "&lt;a href=&#39;b&#39;&gt; it\\'s a+b%26c",
        ),
        (
            "{{ne 1 2}}{{lt \"a\" \"b\"}}{{le 2 2}}{{ge 1 2}}{{0x1F}}{{1_000}}{{'a'}}",
            "truetruetruefalse31100097",
        ),
        ("{{\"\\x41\\u00e9\\101\\t\"}}", "A\u{c3}\u{a9}A\t"),
        ("{{.Service.Labels}}", "map[a:1 b:]"),
        ("{{\"}}\"}}{{`{{`}}", "}}{{"),
    ] {
        assert_eq!(render(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn errors_do_not_quote_the_template() {
    for (text, expected) in [
        ("{{", Fault::Unclosed),
        ("{{1", Fault::Unclosed),
        ("{{\"a", Fault::Unterminated),
        ("{{/* a", Fault::Unterminated),
        ("{{/* a */ 1}}", Fault::Unclosed),
        ("{{#}}", Fault::Character),
        ("{{\"\\z\"}}", Fault::Character),
        ("{{1.5}}", Fault::Number),
        ("{{99999999999999999999}}", Fault::Number),
        ("{{}}", Fault::Expression),
        ("{{1 |}}", Fault::Expression),
        ("{{(1}}", Fault::Expression),
        ("{{1)}}", Fault::Expression),
        ("{{end}}", Fault::End),
        ("{{if 1}}", Fault::NoEnd),
        ("{{if 1}}{{else}}{{else}}{{end}}", Fault::End),
        ("{{break}}", Fault::Loop),
        ("{{range 2}}{{define \"a\"}}{{break}}{{end}}{{end}}", Fault::Loop),
        ("{{hunter2}}", Fault::Function),
        ("{{$x}}", Fault::Variable),
        ("{{if true}}{{$x := 1}}{{end}}{{$x}}", Fault::Variable),
        ("{{$x = 1}}", Fault::Variable),
        ("{{template \"no\"}}", Fault::Named),
        ("{{.Nope}}", Fault::Field),
        ("{{.Task.ID.Deep}}", Fault::Field),
        ("{{.Service.Labels.no}}", Fault::Label),
        ("{{.Task.ID 1}}", Fault::Arguments),
        ("{{len}}", Fault::Arguments),
        ("{{secret}}", Fault::Arguments),
        ("{{eq 1 \"1\"}}", Fault::Kind),
        ("{{range true}}{{end}}", Fault::Kind),
        ("{{slice \"abc\" 2 9}}", Fault::Range),
        ("{{index \"abc\" 3}}", Fault::Range),
        ("{{printf \"%d\" \"a\"}}", Fault::Format),
        ("{{printf \"%99999d\" 1}}", Fault::Format),
        ("{{printf \"%\"}}", Fault::Format),
        ("{{printf \"\" 1}}", Fault::Format),
        ("{{printf \"%.3d\" 7}}", Fault::Format),
        ("{{secret \"no\"}}", Fault::Target(Class::Secret)),
        ("{{config \"password\"}}", Fault::Target(Class::Config)),
    ] {
        assert_eq!(render(text), Err(expected), "{text}");
    }
    let error = Template::parse(b"a\n\n{{if 1}}\n{{hunter2}}").err().unwrap();
    assert_eq!(error.to_string(), "line 4 of a template: there is no such function");
}

#[test]
fn depth_token_and_work_limits_are_enforced() {
    let nested = |open: &str, close: &str, times| open.repeat(times) + "1" + &close.repeat(times);
    let nested_parens = |times| format!("{{{{{}}}}}", nested("(", ")", times));
    assert_eq!(render(&nested_parens(TEMPLATE_DEPTH_MAX)), Ok("1".to_owned()));
    assert_eq!(render(&nested_parens(30_000)), Err(Fault::Deep));
    assert_eq!(render(&"{{1}}".repeat(32_768)).map(|text| text.len()), Ok(32_768));
    assert_eq!(render(&"{{1}}".repeat(32_769)), Err(Fault::Tokens));
    assert_eq!(render(&format!("{{{{{}}}}}", "1 ".repeat(70_000))), Err(Fault::Tokens));
    let nested_ifs = |times| nested("{{if 1}}", "{{end}}", times);
    assert_eq!(render(&nested_ifs(TEMPLATE_DEPTH_MAX - 1)), Ok("1".to_owned()));
    assert_eq!(render(&nested_ifs(10_000)), Err(Fault::Deep));
    let chain = "{{if 0}}".to_owned() + &"{{else if 0}}".repeat(10_000) + "{{end}}";
    assert_eq!(render(&chain), Err(Fault::Deep));
    for (text, expected) in [
        ("{{define \"a\"}}{{template \"a\"}}{{end}}{{template \"a\"}}", Fault::Deep),
        ("{{range 9223372036854775807}}{{end}}", Fault::Work),
        ("{{range 9999999}}{{range 9999999}}{{end}}{{end}}", Fault::Work),
        (
            "{{$s := printf \"%999s\" \"\"}}{{range 99999}}{{$a := join $s \"\" \"\" \"\" \"\"}}{{end}}",
            Fault::Work,
        ),
        ("{{$a := \"0123456789\"}}{{range 64}}{{$a = print $a $a}}{{end}}", Fault::Work),
        ("{{$a := \"0123456789\"}}{{range 9999999}}{{$a}}{{end}}", Fault::Work),
    ] {
        assert_eq!(render(text), Err(expected), "{text}");
    }
}

#[test]
fn long_names_count_toward_the_work_budget() {
    let name = "n".repeat(100_000);
    for text in [
        format!("{{{{${name} := 1}}}}{{{{range 1000}}}}{{{{${name}}}}}{{{{end}}}}"),
        format!("{{{{${name} := 1}}}}{{{{range 1000}}}}{{{{${name} = 2}}}}{{{{end}}}}"),
        format!(
            "{{{{define `{name}`}}}}{{{{end}}}}{{{{range 1000}}}}{{{{template `{name}`}}}}{{{{end}}}}"
        ),
    ] {
        assert_eq!(render(&text).err(), Some(Fault::Work), "{}", text.replace(&name, "NAME"));
    }
}

#[test]
fn non_secret_templates_cannot_use_lookups() {
    let facts = task_metadata(1);
    let node_id = "n";
    let hostname = "h";
    let os = "linux";
    let architecture = "x86_64";
    let task = TaskId::from_entropy([2; 17]);
    let data = TemplateData { task, facts: &facts, node_id, hostname, os, architecture };
    assert_eq!(
        render_text("{{.Node.Hostname}}-{{.Task.Slot}}", &data, &WorkBudget::default()).unwrap(),
        "h-1"
    );
    assert_eq!(render_text("as } it { is", &data, &WorkBudget::default()).unwrap(), "as } it { is");
    let fault =
        render_text("{{secret \"password\"}}", &data, &WorkBudget::default()).unwrap_err().fault;
    assert_eq!(fault, Fault::LookupNotAllowed);
    assert_eq!([is_template_driver(""), is_template_driver("golang")], [Ok(false), Ok(true)]);
    assert_eq!(is_template_driver("bogus"), Err(DriverError));
}
