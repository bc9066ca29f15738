//! Tests of the files in `scenarios/`: each has its described effect and breaks no rule.

use std::collections::BTreeMap;
use std::path::PathBuf;

use grapevine_simulations::execute::execute;
use grapevine_simulations::outcome::Outcome;
use grapevine_simulations::plan::Plan;
use grapevine_simulations::scenario::{Scenario, builtin};
use grapevine_simulations::trace::{Record, Recorder, What};

/// Number of events in a run, by kind.
#[derive(Debug, Default)]
struct Seen {
    /// By kind and detail: `drop cut`, `life crashed`, `member down`, `send snapshot`, ...
    counts: BTreeMap<String, u64>,
    counters: BTreeMap<String, u64>,
    /// Faults that began, by class.
    faults: BTreeMap<&'static str, u64>,
    /// Metrics of brokers, by name.
    messages: BTreeMap<String, u64>,
    /// Whether some links translate addresses.
    is_translated: bool,
}

impl Seen {
    fn count(&mut self, kind: &str, word: &str) {
        *self.counts.entry(format!("{kind} {word}")).or_default() += 1;
    }

    /// Number of events of a kind, such as `drop cut`.
    fn had(&self, what: &str) -> u64 {
        self.counts.get(what).copied().unwrap_or(0)
    }

    /// Sum of a core's counter over all nodes.
    fn counted(&self, counter: &str) -> u64 {
        self.counters.get(counter).copied().unwrap_or(0)
    }

    /// A metric of all brokers together, such as `acknowledged`.
    fn broker_metric(&self, metric: &str) -> u64 {
        self.messages.get(metric).copied().unwrap_or(0)
    }

    /// Number of faults of a class that began.
    fn began(&self, class: &str) -> u64 {
        self.faults.get(class).copied().unwrap_or(0)
    }
}

struct Watch<'a> {
    plan: &'a Plan,
    seen: Seen,
}

impl Recorder for Watch<'_> {
    fn record(&mut self, record: &Record) {
        match &record.what {
            What::Send { msg, .. } => self.seen.count("send", msg),
            What::Drop { reason, .. } => self.seen.count("drop", reason),
            What::Member { to, .. } => self.seen.count("member", &to.to_string()),
            What::Process { to, .. } => self.seen.count("life", &to.to_string()),
            What::Home { role, .. } => self.seen.count("home", role),
            What::Write { live, .. } => {
                self.seen.count("write", if *live { "new" } else { "gone" })
            }
            What::Fault { index, begins: true } => {
                let class = self.plan.faults[*index as usize].fault.name();
                *self.seen.faults.entry(class).or_default() += 1;
            }
            _ => {}
        }
    }
}

fn play(plan: &Plan) -> (Outcome, Seen) {
    let mut watch = Watch { plan, seen: Seen::default() };
    let outcome = execute(plan, Some(&mut watch));
    let mut seen = watch.seen;
    seen.is_translated = plan.link_rules.iter().any(|rule| rule.link.nat);
    seen.counters = outcome.stats.counters.clone();
    seen.messages = outcome.stats.messages.clone();
    (outcome, seen)
}

fn folder() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios"))
}

fn files() -> Vec<(String, String)> {
    let mut files: Vec<(String, String)> = std::fs::read_dir(folder())
        .expect("the folder")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "toml"))
        .map(|path| {
            let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
            (name, std::fs::read_to_string(path).expect("a text"))
        })
        .collect();
    files.sort();
    files
}

/// Changes that shorten long scenarios for the tests.
const SHORTER: &[(u32, &str, &str)] =
    &[(1, "fault.0.for", "20s"), (7, "fault.2.crash.restart", "15s"), (30, "run.heal", "25m")];

/// Files and seeds that once broke a rule. They must pass.
const ONCE_BROKEN: &[(u32, u64)] =
    &[(11, 0x81), (35, 0x6), (35, 0x2b), (35, 0x6e), (52, 0x7), (52, 0x18)];

/// Checks that a run had the events that its file describes.
type Proof = fn(&Seen) -> bool;
const PROOFS: &[(u32, &str, Proof)] = &[
    (1, "links are cut, and both sides notice", |s| {
        s.had("drop cut") > 0 && s.had("member down") > 1
    }),
    (2, "one direction is cut, and nobody is declared down", |s| {
        s.had("drop cut") > 0 && s.had("member down") == 0
    }),
    (3, "a link is cut, and nobody is declared down", |s| {
        s.had("drop cut") > 0 && s.had("member down") == 0
    }),
    (4, "it heals in two steps", |s| s.began("partition") == 2 && s.had("drop cut") > 0),
    (5, "the rest is cut off for longer than it is remembered", |s| s.had("member down") > 1),
    (6, "the link comes and goes", |s| s.began("partition") >= 6 && s.had("drop cut") > 0),
    (7, "processes are killed", |s| s.began("crash") == 4 && s.had("life crashed") >= 3),
    (8, "clocks jump, and processes restart", |s| {
        s.began("clock") > 6 && s.had("life crashed") > 3
    }),
    (9, "all are killed, twice", |s| s.had("life crashed") >= 6),
    (10, "everybody leaves once and is killed once", |s| {
        s.had("life left") > 2 && s.had("life left") == s.had("life crashed")
    }),
    (11, "twins notice each other", |s| {
        s.counted("own_id_elsewhere") + s.had("member renewed") > 0
    }),
    (12, "two disks are lost", |s| s.had("life crashed") == 2),
    (13, "two nodes move", |s| s.had("life crashed") == 2),
    (14, "the leave message is lost", |s| s.had("life left") == 1 && s.had("drop cut") > 0),
    (15, "many are killed", |s| s.had("life crashed") >= 3),
    (16, "hundreds of deletions", |s| s.had("write gone") >= 100 && s.had("drop cut") > 0),
    (17, "deletions, and a partition", |s| s.had("write gone") >= 100 && s.had("drop cut") > 0),
    (18, "11,000 writes, and as many deletions", |s| s.had("write gone") >= 11_000),
    (19, "what an owner has is on its way and it is killed", |s| {
        s.began("start") == 1 && s.had("send deltas") > 0 && s.had("life crashed") == 1
    }),
    (20, "two join while others catch up", |s| s.began("start") == 2 && s.had("write new") > 800),
    (21, "buffers overflow", |s| s.had("drop buffer") > 0),
    (22, "old epochs speak", |s| {
        s.had("life crashed") >= 6 && s.counted("dropped_not_a_member") > 0
    }),
    (23, "the stranger is refused", |s| s.counted("dropped_frame") > 0),
    (24, "versions are not understood", |s| s.counted("dropped_wire_version") > 0),
    (25, "junk is refused", |s| s.counted("dropped_damaged") + s.counted("dropped_malformed") > 0),
    (26, "large datagrams are lost", |s| s.had("drop mtu") > 0),
    (27, "sources differ", |s| s.is_translated && s.had("life crashed") == 1),
    (28, "disks are in trouble at starts", |s| s.began("disk") == 3 && s.had("life crashed") == 3),
    (29, "the line is full", |s| s.had("write new") > 500),
    (30, "a life of all kinds", |s| {
        s.had("life crashed") > 0 && s.had("life paused") > 0 && s.had("drop cut") > 0
    }),
    (31, "primaries die, and messages have replicas", |s| {
        s.had("life crashed") >= 3
            && s.broker_metric("acknowledged") > 1_000
            && s.broker_metric("degraded") > 0
    }),
    (32, "both sides publish", |s| s.had("drop cut") > 0 && s.broker_metric("acknowledged") > 500),
    (33, "two disks are lost, and no message", |s| {
        s.had("life crashed") == 2
            && s.broker_metric("acknowledged") > 500
            && s.broker_metric("lost_allowed") == 0
    }),
    (34, "a node leaves", |s| s.had("life left") == 1 && s.broker_metric("acknowledged") > 500),
    (35, "all nodes lose power", |s| {
        s.had("life crashed") >= 3 && s.broker_metric("acknowledged") > 500
    }),
    (36, "datagrams are lost", |s| s.had("drop loss") > 100),
    (37, "links are cut", |s| s.had("drop cut") > 0),
    (38, "datagrams are dropped, and nobody is declared down", |s| {
        s.had("drop firewall") > 100 && s.had("member down") == 0
    }),
    (39, "each of the five others notices each hang", |s| s.had("member down") == 10),
    (40, "three notice 27 deaths each", |s| s.had("member down") == 81),
    (41, "the line is cut, and nobody is declared down", |s| {
        s.had("drop cut") > 0 && s.had("member down") == 0
    }),
    (42, "a disk rots, and nothing is consumed", |s| {
        s.began("disk") > 0
            && s.broker_metric("acknowledged") > 100
            && s.broker_metric("delivered") == 0
    }),
    (43, "both disks rot, and both nodes lose power", |s| {
        s.began("disk") == 2 && s.had("life crashed") == 2 && s.broker_metric("acknowledged") > 50
    }),
    (44, "three nodes leave while messages are published", |s| {
        s.began("leave") == 3 && s.broker_metric("acknowledged") > 100
    }),
    (45, "two disks are lost, and publishers repeat themselves", |s| {
        s.had("life crashed") == 2 && s.broker_metric("repeats") > 0
    }),
    // Each of two homes begins to serve at the start and after a move. A return may add a pause.
    (46, "both homes move", |s| s.had("life left") == 3 && s.had("home serves") >= 4),
    (47, "each topic gets a second home, and loses it", |s| {
        s.had("drop cut") > 0 && s.had("home serves") >= 6
    }),
    (48, "three nodes leave while messages are published", |s| {
        s.began("leave") == 3 && s.broker_metric("acknowledged") > 20
    }),
    (49, "files hang while messages are published", |s| {
        s.began("disk") > 0 && s.broker_metric("acknowledged") > 20
    }),
    (50, "a node is killed three times while it leaves", |s| {
        s.had("life crashed") == 3 && s.broker_metric("acknowledged") > 100
    }),
    (51, "both sides publish", |s| {
        s.began("partition") == 1 && s.broker_metric("acknowledged") > 50
    }),
    (52, "a node freezes, and messages are published", |s| {
        s.began("pause") > 0 && s.broker_metric("acknowledged") > 50
    }),
];

#[test]
fn the_cases_are_numbered_and_each_says_what_it_is() {
    let files = files();
    assert_eq!(files.len(), 52);
    for (index, (name, text)) in files.iter().enumerate() {
        assert!(name.starts_with(&format!("{:02}-", index + 1)), "{name}");
        let scenario = Scenario::parse(text, name).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(&scenario.name, name);
        assert!(!scenario.description.is_empty(), "{name}");
        let mut lines = text.lines();
        assert_eq!(lines.next(), Some("#:schema schema.json"), "{name}");
        assert!(lines.next().is_some_and(|line| line.starts_with("# ")), "{name}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn each_case_does_what_it_says_and_the_cluster_comes_through() {
    let mut failures = Vec::new();
    for (name, text) in files() {
        let number: u32 = name[..2].parse().expect("a number");
        let mut scenario = Scenario::parse(&text, &name).expect("a scenario");
        let mut words = String::new();
        for (_, key, value) in SHORTER.iter().filter(|(file, ..)| *file == number) {
            scenario = scenario.set(key, value).expect("a key of the file");
            words += &format!("--set {key}={value} ");
        }
        let proofs: Vec<_> = PROOFS.iter().filter(|(file, ..)| *file == number).collect();
        assert!(!proofs.is_empty(), "{name}: nothing is asked of it");
        let once_broken = ONCE_BROKEN.iter().filter(|(file, _)| *file == number);
        for seed in (1..=3).chain(once_broken.map(|(_, seed)| *seed)) {
            let plan = scenario.plan(seed);
            let (outcome, seen) = play(&plan);
            let repro =
                format!("simulate run {words}--seed {seed} simulations/scenarios/{name}.toml");
            if let Some(violation) = outcome.violation {
                failures.push(format!("{violation}\n  {repro}"));
                continue;
            }
            for (_, what, proof) in &proofs {
                if !proof(&seen) {
                    failures.push(format!("not seen: {what}\n  {repro}\n  {seen:?}"));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// `.ci/run swarms` has many more seeds of these scenarios, and `.ci/nightly` has fresh ones.
#[test]
fn each_kind_of_simulation_passes_a_short_run() {
    let of_gossip = ["swarm", "bad-network"];
    let of_brokers = [
        "broker",
        "policies",
        "order",
        "copies",
        "bad-disks",
        "handovers",
        "homes",
        "sick",
        "procedures",
        "settings",
        "ordinary-day",
        "gateways",
        "growth",
        "jobs",
        "replays",
        "fleet",
    ];
    for name in of_gossip.into_iter().chain(of_brokers) {
        let scenario = builtin::find(name).expect("it is built in");
        let (outcome, seen) = play(&scenario.plan(1));
        assert_eq!(outcome.violation, None, "simulate run --seed 1 {name}");
        let stores_messages = seen.broker_metric("acknowledged") > 0;
        assert_eq!(stores_messages, of_brokers.contains(&name), "{name}");
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn what_ships_passes_with_more_seeds_than_one() {
    let small = builtin::list().iter().filter(|it| !["hundred", "year"].contains(&it.name));
    for builtin in small {
        let scenario = Scenario::parse(builtin.text, builtin.name).expect("a scenario");
        for seed in 0..3 {
            let (outcome, _) = play(&scenario.plan(seed));
            let repro = format!("simulate run --seed {seed} {}", builtin.name);
            assert_eq!(outcome.violation, None, "{repro}");
        }
    }
}

#[test]
#[ignore = "slow without optimisation; `.ci/run swarms` runs it"]
fn seeds_with_rare_faults_of_brokers_pass() {
    // A swarm needs thousands of seeds to meet these cases. A change of frames or timers gives a
    // seed another course, so prefer a planted bug or a coverage point to a new one.
    let rare: [(&str, &[u64]); 12] = [
        // A compaction in a partition; a move that is given up.
        ("homes", &[0x2a51_bf75, 0x2a51_c48a, 0x2a51_c90a]),
        // Order after a power cut, a handover and a repair; attempts behind damage.
        ("bad-disks", &[0xf6, 0x10e, 0x11f, 0x2fa, 0xc83, 0xd0a, 0x131c, 0x132e]),
        // Records that were set aside, and writers that go back to a snapshot.
        ("bad-disks", &[0xc01, 0x1046, 0x696, 0xbce, 0x1239, 0x1976]),
        ("bad-disks", &[0x2000, 0x2cec, 0x3042, 0x3b71, 0x44c5]),
        ("handovers", &[0x65, 0xa1, 0x117, 0x184]),
        // Deletions that a restarted node has missed, and records that return after a deletion.
        ("settings", &[0x10f9, 0x252f, 0x1d60, 0x460a]),
        // A FIN crosses a delivery after a seek; a node drops messages under a replaced policy.
        ("everything", &[0x99_df95, 0x99_e647]),
        // A job is cancelled after a crash has taken its FIN.
        ("everything", &[0x99_fab3]),
        // A delayed job after a seek and a restart; jobs that share an id.
        ("everything", &[0x9a_0d23, 0x9a_0eff, 0x9a_2317]),
        // A node drains that has freed its records before a retention came.
        ("everything", &[0x9a_1668]),
        // A node crashes just after it has exported failed jobs.
        ("everything", &[0x9a_5866]),
        // A node cancels a duplicate that it had kept for its worker while it was frozen.
        ("everything", &[0x9a_5ecf]),
    ];
    for (name, seeds) in rare {
        let builtin = builtin::list().iter().find(|it| it.name == name).expect("a scenario");
        let scenario = Scenario::parse(builtin.text, name).expect("a scenario");
        for &seed in seeds {
            let (outcome, _) = play(&scenario.plan(seed));
            assert_eq!(outcome.violation, None, "simulate run --seed {seed} {name}");
        }
    }
}

#[test]
fn a_misspelt_key_is_refused_in_every_table_with_its_line_and_the_right_one() {
    for (table, wrong, right) in [
        ("[cluster]", "node = 5", "nodes"),
        ("[net]", "los = 0.1", "loss"),
        ("[[net.between]]", "form = 1", "from"),
        ("[topics]", "counts = 5", "count"),
        ("[workload]", "lookup = 5.0", "lookups"),
        ("[knobs]", "suspicions = \"4s\"", "suspicion"),
        ("[[fault]]", "partiton = \"halves\"", "partition"),
        ("[chaos]", "clases = [\"crash\"]", "classes"),
        ("[run]", "heel = \"5s\"", "heal"),
        ("[expect]", "phantom = \"5s\"", "phantom_max"),
        ("[broker]", "consumer = 2", "consumers"),
    ] {
        let text = format!("schema = 1\n{table}\n{wrong}\n");
        let error = Scenario::parse(&text, "mine.toml").expect_err(wrong).to_string();
        assert!(error.starts_with("mine.toml:3:1: unknown key"), "{error}");
        assert!(error.contains(&format!("did you mean \"{right}\"?")), "{error}");
    }
}
