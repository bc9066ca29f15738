//! Rules of the code that can be checked by reading the sources.

mod node_floors;

use std::path::{Path, PathBuf};

/// Cores have no such limit: a state machine stays in one file, with private fields.
const FILE_LINES_MAX: usize = 500;
const FUNCTION_LINES_MAX: usize = 70;
const LINE_CHARS_MAX: usize = 100;

/// Folders of cores, which have no tasks, no clock and no randomness of the system.
const CORES: [&str; 9] = [
    "protocol/src",
    "src/core/broker",
    "src/core/executor",
    "src/core/gateway",
    "src/core/leases",
    "src/core/replication",
    "src/core/storage",
    "src/support/client/core",
    "gossip/src",
];
/// Shells inside those folders.
const SHELLS: [&str; 1] = ["gossip/src/agent"];
/// Names that a core must not use.
const FOREIGN_TO_CORES: [&str; 7] = [
    "tokio",
    "Instant::now",
    "SystemTime::now",
    "thread_rng",
    "rand::rng(",
    "thread::spawn",
    "thread::sleep",
];

struct Source {
    path: String,
    text: String,
}

impl Source {
    /// Lines before the tests at the bottom of the file.
    fn lines_before_tests(&self) -> Vec<&str> {
        self.text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or("").lines().collect()
    }

    /// The same, without comments.
    fn code(&self) -> impl Iterator<Item = &str> {
        self.lines_before_tests().into_iter().map(|line| line.split("//").next().unwrap_or(""))
    }

    fn is_core(&self) -> bool {
        let is_in = |folder: &&str| self.path.starts_with(folder);
        CORES.iter().any(is_in) && !SHELLS.iter().any(is_in)
    }

    /// Whether this is code of the library or the program, not of their tests.
    fn is_product(&self) -> bool {
        !["tests/", "fuzz/", "examples/"].iter().any(|part| self.path.contains(part))
            && !self.path.ends_with("tests.rs")
    }
}

/// Every Rust file of the repository, in a stable order.
fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    for folder in ["protocol", "gossip", "admin", "simulations", "src", "tests", "fuzz"] {
        collect(&root.join(folder), &mut files);
    }
    files.sort();
    assert!(files.len() > 20, "the sources are where they should be");
    files
        .iter()
        .map(|file| Source {
            path: file.strip_prefix(root).expect("below the root").display().to_string(),
            text: std::fs::read_to_string(file).expect("a text file"),
        })
        .collect()
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).into_iter().flatten() {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            if path.file_name().is_some_and(|name| name != "target") {
                collect(&path, files);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}

#[track_caller]
fn assert_none(broken: &[String], rule: &str) {
    assert!(broken.is_empty(), "{rule}:\n  {}", broken.join("\n  "));
}

#[test]
fn files_are_short_enough_to_read() {
    let long: Vec<String> = sources()
        .iter()
        .filter(|source| source.is_product() || source.path.starts_with("tests/it"))
        .filter(|source| !source.is_core())
        .map(|source| (source.lines_before_tests().len(), &source.path))
        .filter(|(lines, _)| *lines > FILE_LINES_MAX)
        .map(|(lines, path)| format!("{path}: {lines} lines"))
        .collect();
    assert_none(&long, "files have at most 500 lines before their tests");
}

#[test]
fn lines_are_short_enough_to_read() {
    let mut long = Vec::new();
    for source in sources() {
        for (index, line) in source.text.lines().enumerate() {
            if line.chars().count() > LINE_CHARS_MAX {
                long.push(format!("{}:{}", source.path, index + 1));
            }
        }
    }
    assert_none(&long, "lines have at most 100 characters");
}

#[test]
fn functions_are_short_enough_to_read() {
    let mut long = Vec::new();
    for source in sources().iter().filter(|source| source.is_product()) {
        let lines = source.lines_before_tests();
        for (start, line) in lines.iter().enumerate() {
            let indent = line.len() - line.trim_start().len();
            let visible = line.trim_start().strip_prefix("pub(").and_then(|it| it.split_once(") "));
            let plain = visible.map_or(line.trim_start(), |(_, rest)| rest);
            let declared = plain.split(['(', '<']).next().unwrap_or("");
            let is_function = declared.rsplit(' ').nth(1) == Some("fn");
            if !is_function || declared.starts_with("//") || line.ends_with("{}") {
                continue;
            }
            let end = format!("{}}}", &line[..indent]);
            let length = lines[start..].iter().take_while(|line| **line != end).count() + 1;
            let has_body = lines[start..start + length.min(lines.len() - start)]
                .iter()
                .any(|line| line.ends_with('{'));
            if has_body && !line.ends_with(';') && length > FUNCTION_LINES_MAX {
                long.push(format!("{}:{}: {length} lines", source.path, start + 1));
            }
        }
    }
    assert_none(&long, "functions have at most 70 lines");
}

#[test]
fn cores_read_no_clock_start_no_task_and_draw_no_randomness_of_their_own() {
    let mut broken = Vec::new();
    for source in sources() {
        if !source.is_core() || !source.is_product() {
            continue;
        }
        for (index, line) in source.code().enumerate() {
            for word in FOREIGN_TO_CORES {
                if line.contains(word) {
                    broken.push(format!("{}:{}: {word}", source.path, index + 1));
                }
            }
        }
    }
    assert_none(&broken, "cores take time and randomness as arguments");
}

/// Packages of cores. Gossip is a core if it is built without its agent.
const CORE_PACKAGES: [&str; 8] = [
    "grapevine-protocol",
    "grapevine-storage",
    "grapevine-broker",
    "grapevine-gossip",
    "grapevine-replication",
    "grapevine-executor",
    "grapevine-gateway",
    "grapevine-leases",
];
/// Packages that give tasks, threads and the system's randomness.
const PACKAGES_OF_SHELLS: [&str; 5] = ["tokio", "mio", "getrandom", "rayon", "socket2"];

/// Names of all packages that `package` is built with, as cargo lists them. Tests' are left out.
fn packages_of(package: &str) -> Vec<String> {
    let output = std::process::Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--edges", "normal", "--no-default-features"])
        .args(["--prefix", "none", "--package", package])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo tree");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("names");
    text.lines().filter_map(|line| line.split(' ').next().map(str::to_owned)).collect()
}

#[test]
fn cores_cannot_see_a_task_a_socket_or_the_systems_randomness_even_by_accident() {
    let mut broken = Vec::new();
    for core in CORE_PACKAGES {
        let packages = packages_of(core);
        assert!(packages.len() > 2, "{core}: {packages:?}");
        let foreign = packages.iter().filter(|name| PACKAGES_OF_SHELLS.contains(&name.as_str()));
        broken.extend(foreign.map(|name| format!("{core} is built with {name}")));
    }
    // The simulator runs seeds in threads. The runs themselves do not use them.
    let of_simulator = packages_of("grapevine-simulations");
    let foreign =
        of_simulator.iter().filter(|name| ["tokio", "getrandom"].contains(&name.as_str()));
    broken.extend(foreign.map(|name| format!("the simulator is built with {name}")));
    assert_none(&broken, "cores are built without shells");
}

/// The packages between the program and the cores, from the top. Each may import only from the
/// floors below its own. Cargo refuses only a cycle.
const PACKAGE_FLOORS: &[&[&str]] = &[
    &["grapevine-node", "grapevine-tools"],
    &["grapevine-process"],
    &["grapevine-admin-server"],
    &["grapevine-remote"],
    &["grapevine-admin", "grapevine-auth"],
    &["grapevine-client", "grapevine-clock", "grapevine-config", "grapevine-http"],
    &["grapevine-net"],
];

/// The floor of `name`, counted from the top.
fn floor_of(floors: &[&[&str]], name: &str) -> Option<usize> {
    floors.iter().position(|floor| floor.contains(&name))
}

#[test]
fn imports_point_one_way() {
    let mut broken = Vec::new();
    for package in PACKAGE_FLOORS.concat().into_iter().chain(CORE_PACKAGES) {
        let own_floor = floor_of(PACKAGE_FLOORS, package).unwrap_or(PACKAGE_FLOORS.len());
        for used in packages_of(package) {
            let floor = floor_of(PACKAGE_FLOORS, &used);
            if used != package && floor.is_some_and(|floor| floor <= own_floor) {
                broken.push(format!("{package} is built with {used}"));
            }
        }
    }
    assert_none(&broken, "packages import only from the floors below them");
}

#[test]
fn clippy_keeps_clocks_and_hashed_orders_out_of_every_core() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for core in [
        "protocol",
        "gossip",
        "simulations",
        "src/core/broker",
        "src/core/executor",
        "src/core/gateway",
        "src/core/leases",
        "src/core/replication",
        "src/core/storage",
    ] {
        let file = root.join(core).join("clippy.toml");
        let rules = std::fs::read_to_string(&file).expect("a clippy.toml of its own");
        for word in ["HashMap", "HashSet", "RandomState", "Instant", "SystemTime", "spawn"] {
            assert!(rules.contains(&format!("::{word}\"")), "{core} allows {word}");
        }
    }
}

/// Otherwise a cut of `grapevine cluster` would not cover the connection.
#[test]
fn a_node_opens_its_connections_through_one_module() {
    let is_of_node = |path: &str| !path.starts_with("src/cli") && !path.starts_with("src/tools");
    let may_connect = ["src/support/net/sockets.rs", "src/support/net/test_proxy.rs"];
    let broken: Vec<String> = sources()
        .iter()
        .filter(|source| source.is_product() && is_of_node(&source.path))
        .filter(|source| !may_connect.contains(&source.path.as_str()))
        .filter(|source| source.code().any(|line| line.contains("TcpStream::connect")))
        .map(|source| source.path.clone())
        .collect();
    assert_none(&broken, "a node connects only with grapevine_net::sockets");
}

#[test]
fn bincode_stays_behind_one_file() {
    let broken: Vec<String> = sources()
        .iter()
        .filter(|source| source.path != "gossip/src/codec.rs" && source.path != "tests/it/tidy.rs")
        .filter(|source| source.code().any(|line| line.contains("bincode")))
        .map(|source| source.path.clone())
        .collect();
    assert_none(&broken, "only gossip/src/codec.rs names bincode");
}

#[test]
fn nothing_unfinished_is_left_in_the_product() {
    let mut broken = Vec::new();
    for source in sources().iter().filter(|source| source.is_product()) {
        for (index, line) in source.code().enumerate() {
            for word in ["todo!(", "unimplemented!(", "dbg!("] {
                if line.contains(word) {
                    broken.push(format!("{}:{}: {word}", source.path, index + 1));
                }
            }
        }
    }
    assert_none(&broken, "no todo!, unimplemented! or dbg!");
}

#[test]
fn pages_name_tests_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let pages = ["internals/nsq-differences", "internals/gossip"]
        .map(|name| std::fs::read_to_string(root.join(format!("docs/{name}.md"))).expect("a page"));
    let page = pages.join("\n");
    let sources = sources();
    let mut named = 0;
    let mut unknown = Vec::new();
    for word in page.split('`').skip(1).step_by(2) {
        let is_name = word.matches('_').count() > 3
            && word.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
        if !is_name {
            continue;
        }
        named += 1;
        let declaration = format!("fn {word}(");
        if !sources.iter().any(|source| source.text.contains(&declaration)) {
            unknown.push(word.to_owned());
        }
    }
    assert!(named > 10, "the page names tests");
    assert_none(&unknown, "every test that a page names exists");
}

/// The functions of `tests/it` that may sleep or have a limit of their own: the file, the beginning
/// of the name, and the reason. An empty name stands for the whole file.
const MAY_USE_TIME: [(&str, &str, &str); 16] = [
    ("tidy.rs", "", "it spells what is refused"),
    ("support/wait.rs", "", "it has the one limit"),
    ("support/client.rs", "frame_within", "it keeps the time that its caller gives"),
    ("support/client.rs", "frame_or_silence", "it keeps the time that its caller gives"),
    ("support/stock.rs", "cpu", "it converts clock ticks"),
    (
        "protocol/differences.rs",
        "the_timeout_of_a",
        "a timer must be over; a longer sleep does no harm",
    ),
    (
        "protocol/differences.rs",
        "a_deferral_starts",
        "a timer must be over; a longer sleep does no harm",
    ),
    ("security/gossip_keys.rs", "publish", "the pause only keeps the load light"),
    ("protocol/wire.rs", "bytes_that_arrive_one_by_one", "the pause only keeps the bytes apart"),
    ("admin/live.rs", "ten_viewers", "the time only makes more requests acceptable"),
    ("storage/import.rs", "measurement", "it is a measurement, and is ignored"),
    ("admin/hundred.rs", "", "it limits CPU time, and measures a release build on request"),
    ("gateway/takes.rs", "taken_in_time", "the slow path is a constant of the product"),
    (
        "replication/homes/moves.rs",
        "a_node_that_starts_alone",
        "the slow path is the same timer twice",
    ),
    ("operations/stops.rs", "the_drain_and_the_gateway", "the slow path is the same timer twice"),
    (
        "operations/statsd.rs",
        "the_datagrams_of_a_report",
        "the test has to wait as long as the slow path",
    ),
];

/// Whether a line of a test sleeps, reads a stopwatch, or has a limit of its own.
fn depends_on_speed(line: &str) -> bool {
    let has_any = |words: &[&str]| words.iter().any(|word| line.contains(word));
    if has_any(&["sleep(", "sleep_until(", "elapsed() <", "Instant::now() +", "Instant::now() <"]) {
        return true;
    }
    // A slow machine cannot break a lower bound, or the check that nothing happens.
    let is_safe = has_any(&["elapsed() >", "for_a_while(", "frame_or_silence(", "eprintln!("]);
    let is_span = has_any(&["Duration::from_secs", "Duration::from_mi", "Duration::new"]);
    (is_span || line.contains(".elapsed()")) && !is_safe
}

#[test]
fn sleeps_stopwatches_and_private_limits_are_found() {
    for line in [
        "std::thread::sleep(PAUSE);",
        "assert!(began.elapsed() < SOON);",
        "let took = began.elapsed();",
        "const SOON: Duration = Duration::from_secs(5);",
        "stream.set_read_timeout(Some(Duration::from_millis(500)))",
    ] {
        assert!(depends_on_speed(line), "{line}");
    }
    assert!(!depends_on_speed("assert!(began.elapsed() >= Duration::from_secs(1));"));
}

#[test]
fn tests_do_not_depend_on_the_speed_of_the_machine() {
    let mut broken = Vec::new();
    let mut is_needed = [false; MAY_USE_TIME.len()];
    for source in sources() {
        let Some(path) = source.path.strip_prefix("tests/it/") else { continue };
        if path.starts_with("clients/") {
            continue;
        }
        let mut function = "";
        for (index, line) in source.code().enumerate() {
            if let Some((_, name)) = line.split_once("fn ") {
                function = name;
            } else if line == "}" {
                function = "";
            }
            if !depends_on_speed(line) {
                continue;
            }
            let exception = MAY_USE_TIME
                .iter()
                .position(|(file, name, _)| *file == path && function.starts_with(name));
            match exception {
                Some(exception) => is_needed[exception] = true,
                None => broken.push(format!("{}:{}: {}", source.path, index + 1, line.trim())),
            }
        }
    }
    assert_none(&broken, "tests wait with `eventually` or `LIMIT`, and make the slow path an hour");
    assert!(!is_needed.contains(&false), "an exception is no longer needed: {is_needed:?}");
}

/// The scripts in `.ci` run the ignored tests of the program, the node and the simulator's package.
/// In other packages, `.ci/run` runs the ignored tests whose names begin with `long_run_`.
#[test]
fn every_ignored_test_is_run_by_a_script() {
    let is_run = |path: &str| {
        let folders =
            ["src/cli/", "src/node/", "tests/it/", "simulations/src/", "simulations/tests/it/"];
        folders.iter().any(|folder| path.starts_with(folder))
    };
    let mut broken = Vec::new();
    for source in sources() {
        for (index, line) in source.text.lines().enumerate() {
            let Some(rest) = line.trim_start().strip_prefix("#[ignore") else { continue };
            let function = source.text.lines().skip(index).find(|line| line.contains("fn "));
            let is_long_run = function.is_some_and(|line| line.contains("fn long_run_"));
            if !(is_run(&source.path) || is_long_run) || !rest.starts_with(" = ") {
                broken.push(format!("{}:{}", source.path, index + 1));
            }
        }
    }
    assert_none(&broken, "an ignored test gives a reason, and is where `.ci/run` looks for it");
}

/// The other packages have `doctest = false`, so nothing would compile their examples.
#[test]
fn only_the_client_has_code_in_its_doc_comments() {
    let mut broken = Vec::new();
    for source in sources().iter().filter(|source| !source.path.starts_with("src/support/client")) {
        let comments = source.text.lines().map(str::trim_start);
        let comments = comments.filter_map(|it| it.strip_prefix("///").or(it.strip_prefix("//!")));
        let fences = comments.filter_map(|comment| comment.trim_start().strip_prefix("```"));
        // Every second fence ends a block.
        if fences.step_by(2).any(|language| language != "text") {
            broken.push(source.path.clone());
        }
    }
    assert_none(&broken, "a block in a doc comment is `text`, or its package has doc-tests");
}
