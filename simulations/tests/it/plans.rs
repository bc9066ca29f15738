//! A scenario and a seed make the same plan in every build. So a seed from a report stays valid.

use std::fmt::Write as _;
use std::path::Path;

use grapevine_simulations::scenario::Scenario;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const FOLDERS: [&str; 4] = ["scenarios", "scenarios/builtin", "scenarios/report", "tests/data"];

#[test]
#[allow(clippy::disallowed_methods, reason = "no run")]
fn the_plans_of_all_scenario_files_stay_the_same_for_100_seeds() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut hashes = String::new();
    for folder in FOLDERS {
        let entries = std::fs::read_dir(root.join(folder)).unwrap();
        let mut names = Vec::from_iter(entries.map(|it| it.unwrap().file_name()));
        names.sort();
        for name in names.iter().filter_map(|it| it.to_str()).filter(|it| it.ends_with(".toml")) {
            let text = std::fs::read_to_string(root.join(folder).join(name)).unwrap();
            let scenario = Scenario::parse(&text, name).unwrap_or_else(|error| panic!("{error}"));
            let plans = (0..100).map(|seed| serde_json::to_vec(&scenario.plan(seed)).unwrap());
            let hash = plans.fold(0, |hash, plan| xxh3_64_with_seed(&plan, hash));
            writeln!(hashes, "{hash:016x} {folder}/{name}").unwrap();
        }
    }
    let file = root.join("tests/data/plans.txt");
    if std::env::var("WRITE_DOCS").is_ok() {
        return std::fs::write(file, hashes).unwrap();
    }
    let known = std::fs::read_to_string(file).unwrap();
    let changed = Vec::from_iter(hashes.lines().filter(|line| !known.contains(line)));
    assert!(changed.is_empty(), "after a change of these files, set WRITE_DOCS=1: {changed:#?}");
}
