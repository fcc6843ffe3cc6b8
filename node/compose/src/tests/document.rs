//! The file as a whole: refused and unknown keys, interpolation, anchors, and the order of errors.

use std::assert_matches;

use super::*;

#[test]
fn unsupported_key_is_refused_with_name_and_position() {
    let service = "models provider";
    for key in service.split_whitespace() {
        let text = wrap(&format!("image: i\n{key}: [a]"));
        let problems = read(&text).expect_err(key);
        let [problem] = problems.as_slice() else { panic!("{key}: {problems:?}") };
        assert_eq!((problem.line, problem.column, problem.key.as_str()), (4, 5, format!("services.s.{key}").as_str()));
        assert!(!problem.what.contains("has no key"), "{key} is a key of Compose: {problem}");
    }
    let found = problems("services: {s: {image: i}}\nmodels: {a: }\n");
    assert!(found.starts_with("2:1: models: ") && !found.contains("has no key"), "{found}");
}

#[test]
fn unknown_keys_get_a_suggestion() {
    for (key, near) in [("comand", "command"), ("enviroment", "environment"), ("prots", "ports"), ("Image", "image")] {
        let problems = read(&wrap(&format!("image: i\n{key}: a"))).expect_err(key);
        assert_eq!(problems[0].what, format!("a service has no key '{key}'"));
        assert_eq!(problems[0].remedy, format!("did you mean '{near}'?"));
    }
    assert_eq!(read("servces: {}").expect_err("typo")[0].remedy, "did you mean 'services'?");
    parse_ok("x-anything: {volumes: 1}\nservices: {s: {image: i, x-mine: [1], deploy: {x-too: 1}}}\n");
    check_text(
        "x-dunlin: {wave: 1}\nservices: {s: {image: i}}",
        &["1:12: x-dunlin.wave: the top-level 'x-dunlin' has no key 'wave'"],
    );
    check(&[("deploy: {x-dunlin: {}}", &["4:14: services.s.deploy.x-dunlin: 'x-dunlin' is not allowed"])]);
    assert_eq!(parse_ok(&wrap("image: i\nx-dulin: {}")).warnings[0].remedy, "did you mean 'x-dunlin'?");
}

#[test]
fn malformed_document_or_name_is_refused() {
    check_text("", &["1:1: (document): the file is empty"]);
    check_text("# nothing\n", &["1:1: (document): the file is empty"]);
    check_text("- a\n", &["1:1: (document): expected a mapping, found a list"]);
    check_text("name: x\n", &["1:1: services: the file has no services"]);
    check_text("services: {}\n", &["1:11: services: the file has no services"]);
    check_text("services: [a]\n", &["1:11: services: expected a mapping, found a list"]);
    check_text("a: b: c\n", &["1:5: (document): this is not valid YAML"]);
    check_text("services:\n  s:\n    image: \"i\n", &["3:12: services.s.image: this is not valid YAML"]);
    check_text("services:\n  s:\n\timage: i\n", &["3:2: services.s: this is not valid YAML"]);
    check_text("services: *gone\n", &["1:11: services: this is not valid YAML"]);
    check_text("? [a]\n: b\n", &["1:3: (document): a key must be a string"]);
    check_text(
        "services:\n  s:\n    image: a\n    image: b\n",
        &["4:5: services.s.image: the key 'image' is given twice, first at 3:5"],
    );
    let of = |name: &str| format!("services:\n  {name}: {{image: i}}\n");
    check_text(&of("a..b"), &["2:3: services.a..b: \"a..b\" cannot be a name in DNS"]);
    check_text(&of("-a"), &["2:3: services.-a: \"-a\" is not a valid name: "]);
    check_text("services:\n  a: {image: i}\n  A: {image: i}\n", &["3:3: services.A: two services differ only in case"]);
    check_text("name: Node\nservices: {s: {image: i}}\n", &["1:7: name: \"node\" is reserved"]);
    assert_eq!(parse_ok("name: ${NAME:-shop}\nservices: {s: {image: i}}\n").name.expect("a name").as_str(), "shop");
}

#[test]
fn lines_in_brackets_and_quotes_may_have_any_indentation() {
    let cases: &[(&str, &[&str])] = &[
        ("command: [\n  \"a\", 'b'\n]", &["a", "b"]),
        ("command: [\"a\",\n\t\"b\" # it's [\n]", &["a", "b"]),
        ("command: [\"a\", '{\n  \"b\": [1\n}', c\nd]", &["a", "{ \"b\": [1 }", "c d"]),
        ("command: [\"b \\\"\n\n[\\\n  c\"]", &["b \"\n[c"]),
        ("x-a: |\n  it's [\n# it's [\nx-b: don't [\n  'x [\nx-c: !!str\n  'd'\ncommand: [\n\"a\"]", &["a"]),
        ("x-a: [{'b': \"c\"},\n{d: 'it''s',\ne: f}]\ncommand: &a [\n\"a\"]", &["a"]),
    ];
    for (body, expect) in cases {
        for text in [wrap(body), wrap(body).replace('\n', "\r\n")] {
            let services = parse_ok(&text).services;
            assert_eq!(argv(services.values().next().expect("one service")), *expect, "{text}");
        }
    }
    check(&[
        ("command: [\"a\",\n5]\nrestart: x", &["5:5: services.s.command[1]: expected", "6:14: services.s.restart"]),
        ("command: \"a\nrestart: \"x\"", &["4:14: services.s.command: this is not valid YAML"]),
    ]);
    let wide = format!("services:\n{}s: {{\n\"a\":{}}}", " ".repeat(1_000), "\n".repeat(10_000));
    assert!(problems(&wide).contains("this is not valid YAML"), "re-indenting is bounded");
}

#[test]
fn all_errors_are_reported_sorted_by_position() {
    let text = "services:\n  b:\n    provider: []\n    image: 5\n  a:\n    restart: x\n    runtime: r\nmodels: {}\n";
    check_text(
        text,
        &[
            "3:5: services.b.provider",
            "4:12: services.b.image",
            "5:3: services.a: the",
            "6:14: services.a.restart",
            "7:5: services.a.runtime",
            "8:1: models",
        ],
    );
    let problem = &read(text).expect_err("refused")[1];
    assert_eq!(
        problem.to_string(),
        "f:4:12: services.b.image: expected a string, found the number 5; put it in quotes: \"5\""
    );
}

#[test]
fn interpolation_problems_have_positions() {
    check_text(
        &wrap("image: ${NO}"),
        &[
            "3:12: services.s.image: \"\" is not a valid image reference (the variable NO is not set and counts as empty)",
        ],
    );
    check(&[
        (
            "environment: {A: '${NO:?give it}'}",
            &["4:22: services.s.environment.A: the required variable NO is not set: give it"],
        ),
        ("working_dir: ${A", &["4:18: services.s.working_dir: \"${A\" is not a valid variable expression"]),
    ]);
    let project = parse_ok(&wrap("image: 'nginx:${TAG}${NO}'"));
    assert_eq!(project.warnings.len(), 1);
    assert_eq!(project.warnings[0].what, "the variable NO is not set and counts as empty");
    let Workload::Docker(image) = &project.services.values().next().expect("one").spec.workload else { panic!() };
    assert_eq!(image.image, "nginx:1.29");
    let project = parse_ok(&wrap("command: [sh, -c, 'a $(b) $1 $$2 ^$N$']"));
    assert_eq!(argv(project.services.values().next().expect("one")), ["sh", "-c", "a $(b) $1 $2 ^3$"]);
    assert_eq!(project.warnings, []);
}

#[test]
fn anchors_and_merge_keys_are_resolved() {
    let text = "x-base: &base\n  image: i\n  restart: always\nx-env: &env {A: 1, B: 2}\nservices:\n  s:\n    <<: *base\n    \
        restart: 'no'\n    environment: {<<: *env, B: 3}\n  t:\n    <<: [*base, {image: j, command: c}]\n";
    let project = parse_ok(text);
    let by_name: BTreeMap<&str, &Service> = project.services.iter().map(|(k, v)| (k.as_str(), v)).collect();
    assert_eq!(by_name["s"].spec.restart.condition, RestartCondition::None);
    assert_eq!((by_name["s"].spec.environment["A"].as_str(), by_name["s"].spec.environment["B"].as_str()), ("1", "3"));
    assert_matches!(&by_name["t"].spec.workload, Workload::Docker(i) if i.image == "i" && argv(by_name["t"]) == ["c"]);
    parse_ok("x-base: &base {image: i}\nservices:\n  s:\n    !!merge <<: *base\n");
    let wrong = "x-b: &b\n  image: i\n  models: m\nservices:\n  s: *b\n  t: *b\n";
    check_text(wrong, &["3:3: services.s.models: models are not supported"]);
    check_text("services:\n  s:\n    <<: 5\n    image: i\n", &["3:5: services.s: '<<' can only merge mappings"]);
    check_text("services: &a\n  s: *a\n", &["2:6: services.s: an alias is used inside its own anchor"]);
}

#[test]
fn yaml_bombs_and_oversized_files_are_refused() {
    let mut laughs = String::from("a0: &a0 [lol, lol, lol, lol, lol, lol, lol, lol, lol, lol]\n");
    for i in 1..30 {
        let many = vec![format!("*a{}", i - 1); 10].join(", ");
        laughs.push_str(&format!("a{i}: &a{i} [{many}]\n"));
    }
    assert!(problems(&laughs).contains("the file holds more than 100000 values"));
    let long = format!("a: &a {}\nb: [{}]\n", "x".repeat(900_000), vec!["*a"; 1_000].join(", "));
    assert!(problems(&long).contains("the values of the file exceed"));
    let deep = format!("a: {}{}\n", "[".repeat(100), "]".repeat(100));
    assert!(problems(&deep).contains("values are nested more than 64 deep"));
    let deep_block = "- ".repeat(5_000) + "x\n";
    assert!(problems(&deep_block).contains("values are nested more than 64 deep"));
    assert!(problems(&"#".repeat((1 << 20) + 1)).contains("the file has 1048577 bytes"));
    assert!(problems(&format!("{}: 1\n", "k".repeat(300))).contains("a key has more than 256 bytes"));
    let big = wrap(&format!("image: i\nenvironment: {{A: '{}'}}", "x".repeat(200_000)));
    assert!(problems(&big).starts_with("2:3: services.s: the service definition has"));
}

#[test]
fn waves_size_and_wait_are_parsed_or_refused() {
    let of =
        |waves: &str| parse_ok(&format!("x-dunlin: {{waves: {{{waves}}}}}\nservices: {{s: {{image: i}}}}\n")).waves;
    let seconds = Duration::from_secs;
    assert_eq!(parse_ok("services: {s: {image: i}}").waves, None);
    assert_eq!(of("first: 3"), Some(Waves { first: WaveSize::Nodes(3), wait: seconds(30) }));
    assert_eq!(of("first: 5%, wait: 2m"), Some(Waves { first: WaveSize::Percent(5), wait: seconds(120) }));
    for (waves, problem) in [
        ("wait: 30s", "1:19: x-dunlin.waves: 'waves' has no 'first'"),
        ("first: 0", "1:27: x-dunlin.waves.first: expected a number of nodes or a percentage"),
        ("first: 100%", "1:27: x-dunlin.waves.first: expected a number of nodes or a percentage"),
        ("first: 257", "1:27: x-dunlin.waves.first: expected a number of nodes or a percentage"),
        ("first: 1, wait: 30", "1:36: x-dunlin.waves.wait: expected a duration"),
        ("first: 1, wait: 25h", "1:36: x-dunlin.waves.wait: the wait is longer than a day"),
        ("first: 1, than: 1s", "1:30: x-dunlin.waves.than: 'waves' has no key 'than'"),
    ] {
        check_text(&format!("x-dunlin: {{waves: {{{waves}}}}}\nservices: {{s: {{image: i}}}}"), &[problem]);
    }
}
