//! `simulate what-if`: plays the usual outages on an operator's cluster, and prints what they cost.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use grapevine_format::counted;
use serde_json::{Value, json};

use super::answer::{self, Answer};
use super::source::quoted;
use super::what_if_args::WhatIfArgs;
use super::{Ending, Verdict, summary};
use crate::execute::execute;
use crate::figures::Publishers;
use crate::plan::Durability;
use crate::plan::STOCK_POLL;
use crate::render::{self, Recording};
use crate::results::Figures;
use crate::scenario::CONSUMER_LAG;
use crate::swarm::in_threads;
use crate::what_if::seeds::{self, SEEDS, Trial};
use crate::what_if::{self, Cluster, Outage, Played, Rehearsal, Safety, Selection};
use crate::{figures, text};

/// Width of the sentences below the table, in characters.
const LINE_CHARS_MAX: usize = 100;

pub(super) fn run(args: &WhatIfArgs, cluster: Cluster, answer: &mut Answer) -> Ending {
    let real = with_changes(cluster, args)?;
    let overview = overview(&real);
    let named = Outage::nodes_named(&real, args.outage.iter().chain(&args.survive));
    let cluster = what_if::reduce(real, &named)?;
    let mut outages = Outage::all(&cluster, args.cut_for);
    let wanted = Selection::new("--outage", &args.outage, &outages)?;
    let to_survive = Selection::new("--survive", &args.survive, &outages)?;
    outages.retain(|it| wanted.is_empty() || wanted.contains(it) || to_survive.contains(it));
    let rehearsals = outages.iter().map(|outage| Rehearsal::new(&cluster, outage));
    let rehearsals = rehearsals.collect::<Result<Vec<_>, _>>()?;
    for directory in [&args.save, &args.html].into_iter().flatten() {
        super::failure::create_folder(directory)?;
    }
    answer.say(&wrapped("", &overview));
    let runs = play_all(&rehearsals, seeds::trials(&cluster, &rehearsals));
    let worst = Vec::from_iter((0..rehearsals.len()).map(|index| seeds::worst(index, &runs)));
    let rows = rehearsals.iter().zip(&worst);
    let played = Vec::from_iter(rows.clone().map(|(rehearsal, (_, run))| Played {
        outage: rehearsal.outage.clone(),
        seed: run.seed,
        outcome: run.outcome.clone(),
    }));
    let advice = what_if::advice(&cluster, &played);
    let notes = notes(&cluster, &rehearsals[0], &played);
    answer.say(&format!("{}\n", table(&played)));
    let mut remarks = vec![("What would help", &advice[..]), ("How this was simulated", &notes)];
    remarks.retain(|(_, sentences)| !sentences.is_empty());
    for (heading, sentences) in &remarks {
        let list = String::from_iter(sentences.iter().map(|it| wrapped("- ", it)));
        answer.say(&format!("\n{heading}:\n{list}"));
    }
    remarks.insert(0, ("The cluster", std::slice::from_ref(&overview)));
    for (rehearsal, (trial, run)) in rows {
        let again = again(args, &rehearsals[trial.rehearsal], run.seed);
        if let Some(directory) = &args.save {
            let text = format!("# The worst run of this outage: {again}\n{}", rehearsal.text);
            answer.write(&file(directory, rehearsal, "toml"), &text);
        }
        if let Some(directory) = &args.html {
            let plan = rehearsals[trial.rehearsal].plan_of(run.seed);
            let mut recording = Recording::new(&plan).named(again);
            let outcome = execute(&plan, Some(&mut recording));
            let page = render::html_with_remarks(&recording, &plan, &outcome, &remarks);
            answer.write(&file(directory, rehearsal, "html"), &page);
        }
    }
    answer.say_written();
    let outages = Vec::from_iter(
        played.iter().zip(&worst).map(|(it, (_, run))| json_of(it, &run.outage, &to_survive)),
    );
    answer.json(json!({"cluster": overview, "outages": outages, "advice": advice, "notes": notes}));
    if let Some(sentence) = &cluster.left_out {
        answer.say(&format!("\n{}", wrapped("FAIL ", sentence)));
        return Ok(Verdict::Violation);
    }
    Ok(verdict(&played, &rehearsals[0].plan.names, &to_survive, answer))
}

fn with_changes(mut cluster: Cluster, args: &WhatIfArgs) -> Result<Cluster, String> {
    check_safety(args)?;
    if args.gateway {
        cluster.set_gateways(true);
    }
    if args.safety == Some(Safety::Process) {
        cluster.change_replicas(|_| 1);
        cluster.set_min_replicas(1);
        cluster.set_durability(Durability::Kernel);
    }
    if let Some(replicas) = args.replicas {
        cluster.change_replicas(|_| replicas.into());
    }
    if let Some(min_replicas) = args.min_replicas {
        cluster.set_min_replicas(min_replicas.into());
    }
    if let Some(durability) = args.durability {
        cluster.set_durability(durability);
    }
    if let Some(safety) = args.safety {
        cluster.raise_to(safety);
    }
    Ok(cluster)
}

/// Refuses flags that a node would not accept together.
fn check_safety(args: &WhatIfArgs) -> Result<(), String> {
    let Some(safety) = args.safety else { return Ok(()) };
    let is_replicated = safety != Safety::Process;
    let flag = match args.durability {
        _ if is_replicated && args.replicas == Some(1) => "--replicas",
        _ if is_replicated && args.min_replicas == Some(1) => "--min-replicas",
        Some(Durability::Memory) => "--durability",
        Some(Durability::Kernel) if safety == Safety::Power => "--durability",
        _ => return Ok(()),
    };
    Err(format!("{flag} contradicts --safety, which it can only raise"))
}

/// Describes the cluster in two sentences.
fn overview(cluster: &Cluster) -> String {
    let or = |values: BTreeSet<String>| Vec::from_iter(values).join(" or ");
    let nodes = cluster.nodes.iter();
    let zones = match cluster.zones().len() {
        0 => "without zones".to_owned(),
        zones => format!("in {}", counted(zones, "zone")),
    };
    let factors = cluster.topics.iter().flat_map(|topic| &topic.replicas);
    let backlog =
        match cluster.topics.iter().fold(0_u64, |sum, it| sum.saturating_add(it.unfinished())) {
            0 => "no backlog".to_owned(),
            messages => format!("a backlog of {}", text::count(messages)),
        };
    format!(
        "{} {zones}: replicas {}, min_replicas {}, durability {}. {} with {} messages a second \
         and {backlog}.",
        counted(cluster.nodes.len(), "node"),
        or(factors.map(usize::to_string).collect()),
        or(nodes.clone().map(|it| it.min_replicas.to_string()).collect()),
        or(nodes.map(|it| what_if::durability_name(it.durability).to_owned()).collect()),
        counted(cluster.topics.len(), "topic"),
        figures::rate(cluster.topics.iter().map(|topic| topic.rate).sum()),
    )
}

/// Plays the trials side by side.
fn play_all(rehearsals: &[Rehearsal], trials: Vec<Trial>) -> Vec<(Trial, Played)> {
    let bar = answer::bar(trials.len() as u64, "runs");
    let next = AtomicUsize::new(0);
    let done = Mutex::new(BTreeMap::new());
    in_threads(None, &|| {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(trial) = trials.get(index) else { return };
            let played = rehearsals[trial.rehearsal].play(trial.seed);
            done.lock().unwrap_or_else(PoisonError::into_inner).insert(index, played);
            bar.inc(1);
        }
    });
    bar.finish_and_clear();
    let played = done.into_inner().unwrap_or_else(PoisonError::into_inner).into_values();
    trials.into_iter().zip(played).collect()
}

fn file(directory: &Path, rehearsal: &Rehearsal, extension: &str) -> PathBuf {
    directory.join(format!("{}.{extension}", rehearsal.outage.name()))
}

/// The command that repeats a run.
fn again(args: &WhatIfArgs, rehearsal: &Rehearsal, seed: u64) -> String {
    let Some(directory) = &args.save else {
        let name = rehearsal.outage.name();
        return format!("simulate what-if --outage {name} --html . # with the same cluster");
    };
    let path = quoted(&file(directory, rehearsal, "toml").to_string_lossy());
    format!("simulate run {path} --seed {seed} --html run.html")
}

fn table(played: &[Played]) -> comfy_table::Table {
    let mut table = summary::table();
    let labels = figures::MAIN.iter().map(|figure| figure.label).chain([figures::SINGLE_REPLICA]);
    table.set_header(summary::header("outage", labels));
    for it in played {
        let values = it.results().map(|results| {
            let values =
                figures::MAIN.iter().map(|figure| figure.text(&results.total, Publishers::Retry));
            Vec::from_iter(values.chain([figures::single_replica(results)]))
        });
        let unknown = || vec!["?".to_owned(); figures::MAIN.len() + 1];
        table.add_row(summary::row(it.outage.name(), values.unwrap_or_else(unknown)));
    }
    summary::wide(table)
}

/// What a reader must know to judge the figures.
fn notes(cluster: &Cluster, first: &Rehearsal, played: &[Played]) -> Vec<String> {
    let mut notes = Vec::from_iter(figures::places(&first.plan).map(|places| {
        format!(
            "{places} A partition cuts them off with their nodes. Publishers use all nodes that \
             they reach, and repeat what fails. Every channel has consumers."
        )
    }));
    notes.push(format!(
        "Each row is the worst of {SEEDS} runs. Nodes that are alike share their runs."
    ));
    let lag = text::time(CONSUMER_LAG);
    notes.push(match cluster.has_gateway() {
        true => format!(
            "Each gateway has a consumer of each channel. Its jobs take {lag}, and run side by \
             side."
        ),
        false => format!(
            "Consumers are {lag} behind. The nodes have no gateway, so consumers poll a lookup \
             every {} s, as stock clients do. Each outage begins just after a poll.",
            STOCK_POLL.as_secs()
        ),
    });
    let gateways = Vec::from_iter(cluster.nodes.iter().filter(|node| node.has_gateway));
    if (1..cluster.nodes.len()).contains(&gateways.len()) {
        let names = Vec::from_iter(gateways.iter().map(|node| node.name.as_str())).join(", ");
        notes.push(format!("Only these nodes have a gateway, and all consumers use it: {names}."));
    }
    notes.extend(cluster.notes.iter().cloned());
    notes.extend(figures::scaling(&first.plan));
    if cluster.zones().is_empty() {
        notes.push("No node has a topology_zone, so no outage of a zone was played.".to_owned());
    }
    notes.extend(greatest(played, |it| it.dropped).map(|(count, name)| {
        format!("Policies drop up to {count} in an outage ({name}). That does not count as lost.")
    }));
    notes.extend(greatest(played, |it| it.unfinished).map(|(count, name)| {
        format!("A run ends with up to {count} unfinished in the cluster ({name}).")
    }));
    notes
}

/// The greatest number of messages that a figure has, unless it is 0, and the name of its outage.
fn greatest<'a>(
    played: impl IntoIterator<Item = &'a Played>,
    figure: fn(&Figures) -> u64,
) -> Option<(String, &'a str)> {
    let all =
        played.into_iter().filter_map(|it| Some((figure(&it.results()?.total), it.outage.name())));
    let (count, name) = all.max().filter(|(count, _)| *count > 0)?;
    Some((counted(count, "message"), name))
}

/// `played_as`: the outage of the run that is shown, which may be that of a node that is alike.
fn json_of(played: &Played, played_as: &Outage, to_survive: &Selection<'_>) -> Value {
    let outage = &played.outage;
    json!({
        "name": outage.name(),
        "kind": outage.kind().name(),
        "description": outage.description(),
        "played_as": played_as.name(),
        "seed": played.seed,
        "must_survive": to_survive.contains(outage),
        "results": played.results(),
        "violation": played.outcome.violation,
    })
}

/// Prints the last lines, and returns the exit code.
fn verdict(
    played: &[Played],
    names: &[String],
    to_survive: &Selection<'_>,
    answer: &mut Answer,
) -> Verdict {
    let mut verdict = Verdict::Pass;
    for it in played {
        if let Some(violation) = &it.outcome.violation {
            verdict = Verdict::Undecided;
            let violation = violation.line(names);
            answer.say(&format!(
                "\nUNDECIDED In {}, a rule was broken, which is a bug in Grapevine: {violation}\n\
                 Please report it with the scenario that --save writes.\n",
                it.outage.name()
            ));
        }
    }
    let guarded = Vec::from_iter(played.iter().filter(|it| to_survive.contains(&it.outage)));
    let losing =
        Vec::from_iter(guarded.iter().filter(|it| it.lost() > 0).map(|it| it.outage.name()));
    if !losing.is_empty() {
        let sentence = format!("Acknowledged messages are lost in {}.", losing.join(", "));
        answer.say(&format!("\n{}", wrapped("FAIL ", &sentence)));
        return Verdict::Violation;
    }
    if !guarded.is_empty() && verdict == Verdict::Pass {
        let outages = counted(guarded.len(), "outage");
        let mut sentence = format!("No acknowledged message is lost in the {outages} to survive.");
        if let Some((_, name)) = greatest(guarded.iter().copied(), |it| it.never_acknowledged) {
            sentence += &format!(" But publishers are refused for good in {name}.");
        }
        if let Some((count, name)) = greatest(guarded, |it| it.dropped) {
            sentence += &format!(" Policies drop {count} in {name}.");
        }
        answer.say(&format!("\n{}", wrapped("PASS ", &sentence)));
    }
    verdict
}

/// Breaks a sentence into lines. Those after the first are indented as far as `mark` is long.
fn wrapped(mark: &str, sentence: &str) -> String {
    let mut text = mark.to_owned();
    let mut length = 0;
    for word in text::name(sentence).split(' ') {
        let chars = word.chars().count();
        if length > 0 && mark.len() + length + 1 + chars > LINE_CHARS_MAX {
            text += &format!("\n{}", " ".repeat(mark.len()));
            length = 0;
        } else if length > 0 {
            text.push(' ');
            length += 1;
        }
        text += word;
        length += chars;
    }
    text + "\n"
}
