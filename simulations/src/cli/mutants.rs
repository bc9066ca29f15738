//! `simulate mutants`: shows which planted bugs are found, by which rule, and how fast.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use comfy_table::Table;
use grapevine_hooks::mutant::{IS_AVAILABLE, Mutant, Place, Set, plant};
use serde::Serialize;
use serde_json::{Value, json};

use super::answer::{self, Answer};
use super::args::{MutantsArgs, SetName};
use super::source::Source;
use super::{Ending, Verdict, summary};
use crate::bugs::{Bug, Found, Search};
use crate::execute::execute;
use crate::shrink::{self, shrink};
use crate::text;

/// Message for programs without planted bugs.
const HOW_TO_BUILD: &str = "this build has no planted bugs; to get one that has them, run:\n  \
    cargo run --release --features mutants -- simulate mutants";

pub(super) fn run(args: &MutantsArgs, answer: &mut Answer) -> Ending {
    if !IS_AVAILABLE {
        return Err(HOW_TO_BUILD.to_owned());
    }
    let started = Instant::now();
    let groups = grouped(args, answer)?;
    let count = groups.iter().map(|(_, mutants)| mutants.len() as u64).sum();
    let bar = answer::bar(count, "bugs");
    let run =
        |mutant: Option<Mutant>, plan: &crate::plan::Plan| plant(mutant, || execute(plan, None));
    let mut all = Vec::new();
    let mut small = BTreeMap::new();
    for (source, mutants) in groups {
        let budget = args.search.budget.saturating_sub(started.elapsed());
        let search = Search { mutants, budget, ..args.search.clone() };
        let bugs = search.start(&|seed: u64| source.plan(seed), &run, &|bug| {
            bar.inc(1);
            bar.set_message(bug.mutant.id());
        });
        let shrunk = bugs.iter().filter(|_| args.shrink);
        small.extend(shrunk.filter_map(|bug| Some((bug.mutant, Small::of(bug, &source)?))));
        all.extend(bugs);
    }
    bar.finish_and_clear();
    let took = started.elapsed();
    let verdict = verdict(&all);
    answer.json(json!({
        "took_s": took.as_secs_f64(),
        "mutants": all.iter().map(|bug| json_of(bug, &small)).collect::<Vec<_>>(),
    }));
    answer.say(&format!("{}\n", table(&all, &small)));
    if args.search.matrix {
        answer.say(&format!("{}\n", matrix(&all)));
    }
    let found = all.iter().filter(|bug| bug.found.is_some()).count();
    answer.say(&format!(
        "{found} of {} planted bugs were found in {}, each with a run of the same seed that \
         passes without it.\n{}",
        all.len(),
        text::time(took),
        Small::text(&small)
    ));
    Ok(verdict)
}

/// The chosen bugs, by the scenario in which they are sought.
fn grouped(args: &MutantsArgs, answer: &mut Answer) -> Result<Vec<(Source, Vec<Mutant>)>, String> {
    let mutants = chosen(args)?;
    if let Some(scenario) = &args.scenario {
        return Ok(vec![(Source::open(scenario, &args.sets)?, mutants)]);
    }
    let mut by_place = BTreeMap::<Place, Vec<Mutant>>::new();
    for mutant in mutants {
        match mutant.place() {
            Some(place) => by_place.entry(place).or_default().push(mutant),
            None => answer.say(&format!("{mutant} is left out, because a test finds it.\n")),
        }
    }
    by_place.into_iter().map(|(place, mutants)| Ok((open(place, args)?, mutants))).collect()
}

fn open(place: Place, args: &MutantsArgs) -> Result<Source, String> {
    let scenario = match place.scenario() {
        // A build with planted bugs runs in its checkout.
        file if file.ends_with(".toml") => format!("simulations/scenarios/{file}"),
        name => name.to_owned(),
    };
    let overrides = place.overrides().iter().map(|it| (*it).to_owned());
    Source::open(&scenario, &Vec::from_iter(overrides.chain(args.sets.iter().cloned())))
}

fn chosen(args: &MutantsArgs) -> Result<Vec<Mutant>, String> {
    if args.only.is_empty() {
        let sets: &[Set] = match args.bug_set {
            SetName::First => &[Set::First, Set::Canary],
            SetName::Second => &[Set::Second, Set::Canary],
            SetName::Rules => &[Set::Rules, Set::Canary],
            SetName::Network => &[Set::Network],
            SetName::Brokers => &[Set::Brokers],
            SetName::Replication => &[Set::Copies],
            SetName::Policies => &[Set::Policies],
            SetName::Order => &[Set::Order],
            SetName::Damage => &[Set::Damage],
            SetName::Handovers => &[Set::Handovers],
            SetName::Procedures => &[Set::Procedures],
            SetName::Settings => &[Set::Settings],
            SetName::Homes => &[Set::Homes],
            SetName::Sick => &[Set::Sick],
            SetName::Growth => &[Set::Growth],
            SetName::Disks => &[Set::Disks],
            SetName::SharedLog => &[Set::SharedLog],
            SetName::Gateways => &[Set::Gateways],
            SetName::Jobs => &[Set::Jobs],
            SetName::Year => &[Set::Year],
            SetName::Replays => &[Set::Replays],
            SetName::Everything => &[Set::Everything],
            SetName::Fleet => &[Set::Fleet],
            SetName::All => &[Set::First, Set::Second, Set::Rules, Set::Canary],
        };
        return Ok(sets.iter().flat_map(|&set| Mutant::on(set)).collect());
    }
    let by_id = |id: &String| {
        let ids: Vec<&str> = Mutant::ALL.iter().map(|mutant| mutant.id()).collect();
        Mutant::by_id(id)
            .ok_or_else(|| format!("there is no planted bug {id:?}; there are {}", ids.join(" ")))
    };
    args.only.iter().map(by_id).collect()
}

/// Passes if all bugs were found. Undecided if time ran out for a missed one.
fn verdict(all: &[Bug]) -> Verdict {
    let survives = |bug: &&Bug| bug.found.is_none();
    match all.iter().filter(survives).map(|bug| bug.is_cut_short).max() {
        None => Verdict::Pass,
        Some(false) => Verdict::Violation,
        Some(true) => Verdict::Undecided,
    }
}

fn table(all: &[Bug], small: &BTreeMap<Mutant, Small>) -> Table {
    let mut table = summary::table();
    table.set_header(["bug", "what is wrong", "found by", "seed", "time", "shrunk to"]);
    for bug in all {
        let (rule, seed, time) = match &bug.found {
            Some(Found { rule, name, seed, is_of_many, took_s }) => {
                let seed = if *is_of_many { format!("0..{seed}") } else { seed.to_string() };
                (format!("{rule} {name}"), seed, text::time(Duration::from_secs_f64(*took_s)))
            }
            None => {
                let why = if bug.is_cut_short { "time limit reached" } else { "NOT FOUND" };
                (why.to_owned(), format!("0..{}", bug.seeds), String::new())
            }
        };
        let shrunk = small.get(&bug.mutant).map(|small| {
            format!("{} faults, {} nodes, {}", small.faults, small.nodes, text::ms(small.took_ms))
        });
        let meaning = bug.mutant.meaning();
        let shrunk = shrunk.unwrap_or_default();
        table.add_row([bug.mutant.id(), meaning, &rule, &seed, &time, &shrunk]);
    }
    table
}

/// A table of rules (rows) and bugs (columns): in how many seeds the rule noticed the bug.
fn matrix(all: &[Bug]) -> String {
    let rules = BTreeSet::from_iter(all.iter().flat_map(|bug| bug.rules.keys()));
    let mut text = String::from("    ");
    for bug in all {
        text.push_str(&format!("{:>4}", bug.mutant.id().replace("Canary", "C")));
    }
    for rule in rules {
        text.push_str(&format!("\n{rule:<4}"));
        for bug in all {
            let count = bug.rules.get(rule).map_or_else(|| ".".to_owned(), u64::to_string);
            text.push_str(&format!("{count:>4}"));
        }
    }
    let silent: Vec<&str> = crate::rules::all()
        .map(|rule| rule.id)
        .filter(|id| !all.iter().any(|bug| bug.rules.contains_key(*id)))
        .collect();
    if !silent.is_empty() {
        text.push_str(&format!("\nrules that found none of these: {}", silent.join(" ")));
    }
    text
}

fn json_of(bug: &Bug, small: &BTreeMap<Mutant, Small>) -> Value {
    json!({
        "id": bug.mutant.id(),
        "meaning": bug.mutant.meaning(),
        "kill": bug.found,
        "seeds": bug.seeds,
        "rules": bug.rules,
        "unclean": bug.unclean,
        "cut_short": bug.is_cut_short,
        "took_s": bug.took.as_secs_f64(),
        "shrunk": small.get(&bug.mutant),
    })
}

/// Size of the smallest run that still finds a bug.
#[derive(Serialize)]
struct Small {
    faults: usize,
    nodes: usize,
    took_ms: f64,
}

impl Small {
    fn of(bug: &Bug, source: &Source) -> Option<Self> {
        let found = bug.found.as_ref()?;
        let plan = source.plan(found.seed);
        let started = Instant::now();
        let execute = |plan: &crate::plan::Plan,
                       recorder: Option<&mut dyn crate::trace::Recorder>| {
            plant(Some(bug.mutant), || execute(plan, recorder))
        };
        let shrunk = shrink(&plan, &found.rule, shrink::BUDGET, &execute)?;
        Some(Self {
            faults: shrunk.plan.faults.len(),
            nodes: shrunk.plan.nodes,
            took_ms: started.elapsed().as_secs_f64() * 1e3,
        })
    }

    fn text(all: &BTreeMap<Mutant, Self>) -> String {
        let mut faults: Vec<usize> = all.values().map(|small| small.faults).collect();
        let mut times: Vec<f64> = all.values().map(|small| small.took_ms).collect();
        faults.sort_unstable();
        times.sort_by(f64::total_cmp);
        let Some(median) = crate::expect::quantile_of(&faults, 0.5) else { return String::new() };
        let Some(most) = faults.last() else { return String::new() };
        let middle = crate::expect::quantile_of(&times, 0.5).unwrap_or_default();
        let longest = times.last().copied().unwrap_or_default();
        format!(
            "Shrunk to {median} faults (median; {most} at most) in {} (median; {} at most).\n",
            text::ms(middle),
            text::ms(longest)
        )
    }
}
