//! `simulate selftest`: checks that the simulator finds errors and is deterministic.

use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::json;

use super::answer::{self, Answer};
use super::source::Source;
use super::{Ending, Verdict};
use crate::case::{COMMIT, Case, Exactness};
use crate::execute::execute;
use crate::plan::{Link, Plan};
use crate::swarm::{Settings, Swarm};
use crate::text;

/// The scenario with every kind of fault.
const SCENARIO: &str = "swarm";

/// Environments that must not change a run.
const ENVIRONMENTS: [[(&str, &str); 4]; 2] = [
    [("TZ", "Asia/Kathmandu"), ("LANG", "C"), ("LC_ALL", "C"), ("RAYON_NUM_THREADS", "1")],
    [
        ("TZ", "America/St_Johns"),
        ("LANG", "tr_TR.UTF-8"),
        ("LC_ALL", "tr_TR.UTF-8"),
        ("RAYON_NUM_THREADS", "7"),
    ],
];

/// The result of a check, and what it saw.
type Check = (Verdict, String);

pub(super) fn run(seeds: u64, answer: &mut Answer) -> Ending {
    let started = Instant::now();
    let source = Source::open(SCENARIO, &[])?;
    let mut worst = Verdict::Pass;
    let mut checks = Vec::new();
    let mut say = |what: &str, (verdict, text): Check| {
        let mark = if verdict == Verdict::Pass { "ok  " } else { "FAIL" };
        worst = worst.max(verdict);
        answer.say(&format!("{mark} {what}: {text}\n"));
        checks.push(json!({ "what": what, "verdict": verdict, "text": text }));
    };
    say("canary", canary(&source));
    let (swarm, result) = double_run(&source, seeds);
    say("double run", result);
    say("replay of a case", golden(&source).unwrap_or_else(|error| (Verdict::Usage, error)));
    for environment in ENVIRONMENTS {
        let what = format!("another process, TZ={}, {}", environment[0].1, environment[1].1);
        say(&what, other_process(seeds, &swarm, &environment)?);
    }
    let took = started.elapsed();
    answer.json(json!({ "took_s": took.as_secs_f64(), "checks": checks }));
    answer.say(&format!("{}\n", text::time(took)));
    Ok(worst)
}

/// Checks that a rule is broken if nodes have no seed addresses and never meet. The network is good
/// because some rules are off on a bad one.
fn canary(source: &Source) -> Check {
    let mut plan = Plan { faults: Vec::new(), strangers: Vec::new(), ..source.plan(0) };
    plan.link = Link::LAN;
    plan.seeds.clear();
    plan.link_rules.clear();
    plan.broker = None;
    plan.core = None;
    plan.heal_at = Some(Duration::from_secs(10));
    plan.end = Duration::from_secs(60);
    match execute(&plan, None).violation {
        Some(broken) => {
            (Verdict::Pass, format!("a cluster whose nodes never meet breaks {}", broken.rule))
        }
        None => (Verdict::Violation, "nodes that never meet break no rule".to_owned()),
    }
}

fn double_run(source: &Source, seeds: u64) -> (Swarm, Check) {
    let settings = Settings { twice: 1.0, ..Settings::all_of(0..seeds, Some(2), None) };
    let swarm = Swarm::run(&settings, &|item| source.plan(item.seed), &execute, &|_| ());
    let result = if let Some((run, _)) = swarm.mismatches.first() {
        (Verdict::Nondeterminism, format!("seed {:#x} is not the same run twice", run.item.seed))
    } else if let Some(run) = swarm.failures.first() {
        (
            Verdict::Violation,
            format!("seed {:#x}: {}", run.item.seed, text::fail(&run.plan, &run.outcome)),
        )
    } else {
        (Verdict::Pass, format!("{} seeds of {SCENARIO} are the same run twice", swarm.repeated))
    };
    (swarm, result)
}

fn golden(source: &Source) -> Result<Check, String> {
    let plan = source.plan(1);
    let outcome = execute(&plan, None);
    let case = Case::new(SCENARIO, &source.text, &plan, &outcome);
    let bytes = case.to_bytes().map_err(|error| error.to_string())?;
    let case = Case::from_bytes(&bytes)?;
    let again = execute(&case.plan, None);
    Ok(if case.exactness(&again, COMMIT) == Exactness::Exact {
        (Verdict::Pass, format!("{} bytes, hash {:016x}", bytes.len(), again.hash))
    } else {
        (Verdict::Nondeterminism, format!("{:016x} became {:016x}", outcome.hash, again.hash))
    })
}

/// Runs the same swarm in another process, with other memory addresses and threads. The digest must
/// be the same.
fn other_process(seeds: u64, swarm: &Swarm, env: &[(&str, &str)]) -> Result<Check, String> {
    let range = format!("0..{seeds}");
    let cases = std::env::temp_dir().display().to_string();
    let args = ["swarm", SCENARIO, "--json", "--keep-going", "--no-shrink", "--jobs", "3"];
    let args = [&args[..], &["--seeds", &range, "--cases", &cases]].concat();
    let output = in_another_process(&args, env)?;
    let digest = serde_json::from_slice::<serde_json::Value>(&output.stdout)
        .ok()
        .and_then(|value| Some(value.get("digest")?.as_str()?.to_owned()));
    let own = format!("{:016x}", swarm.population.digest);
    Ok(match digest {
        Some(digest) if digest == own => (Verdict::Pass, format!("digest {own} of {seeds} seeds")),
        Some(digest) => (Verdict::Nondeterminism, format!("digest {digest}, here {own}")),
        None => (Verdict::Usage, String::from_utf8_lossy(&output.stderr).into_owned()),
    })
}

/// Runs a command of `simulate` in another process of this program.
pub(super) fn in_another_process(args: &[&str], env: &[(&str, &str)]) -> Result<Output, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    // The example `simulate` has no such first word.
    let first = std::env::args().nth(1).filter(|word| word == "simulate");
    let output = Command::new(&program).args(first).args(args).envs(env.iter().copied()).output();
    output.map_err(answer::at(&program))
}
