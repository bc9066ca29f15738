//! The outages that are played, and how the command line names them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster::Cluster;
use crate::scenario::span;
use crate::text;

/// When each outage begins: about 0.7 s after a background sync. Each node then has unfinished
/// messages that a power cut loses, and there are others that wait until the power is back.
const BEGINS: Duration = Duration::from_millis(14_800);

/// Time for which publishers go on when an outage is over, or its failovers are.
const AFTERWARDS: Duration = Duration::from_secs(20);

/// Longest wait for a failover during which publishers go on.
const FAILOVER_MAX: Duration = Duration::from_secs(60);

/// Time until the power is back.
const POWER_RETURNS: Duration = Duration::from_secs(30);

/// Time that a node is down after a crash, or in a rolling restart beyond its drain.
const RESTART: Duration = Duration::from_secs(5);

/// Time from its start until the next node stops.
const RESTART_GAP: Duration = Duration::from_secs(10);

/// Most names that an error lists.
const NAMES_SHOWN_MAX: usize = 30;

/// What happens.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Kind {
    LoseNode,
    LoseZone,
    CutNode,
    CutZone,
    PowerCut,
    RollingRestart,
    Crash,
}

impl Kind {
    pub(super) const ALL: [Self; 7] = [
        Self::LoseNode,
        Self::LoseZone,
        Self::CutNode,
        Self::CutZone,
        Self::PowerCut,
        Self::RollingRestart,
        Self::Crash,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::LoseNode => "lose-node",
            Self::LoseZone => "lose-zone",
            Self::CutNode => "cut-node",
            Self::CutZone => "cut-zone",
            Self::PowerCut => "power-cut",
            Self::RollingRestart => "rolling-restart",
            Self::Crash => "crash",
        }
    }
}

/// One outage of one cluster.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Outage {
    kind: Kind,
    /// Unique, and usable as the name of a file.
    name: String,
    /// The name of its node or its zone; empty if it hits all.
    target: String,
    nodes: Vec<usize>,
    /// How long a node or a zone is cut off.
    cut_for: Duration,
}

impl Outage {
    /// All outages of a cluster.
    pub(crate) fn all(cluster: &Cluster, cut_for: Duration) -> Vec<Self> {
        let everyone = Vec::from_iter(0..cluster.nodes.len());
        let mut all = Vec::new();
        let mut names = BTreeSet::new();
        let mut add = |kind: Kind, target: &str, nodes: &[usize]| {
            let plain = target.replace(|c: char| !c.is_alphanumeric() && !"._".contains(c), "-");
            let mut name = [kind.name(), &plain].join(if target.is_empty() { "" } else { "-" });
            while !names.insert(name.clone()) {
                name.push('_');
            }
            all.push(Self {
                kind,
                name,
                target: target.to_owned(),
                nodes: nodes.to_vec(),
                cut_for,
            });
        };
        for (index, node) in cluster.nodes.iter().enumerate() {
            add(Kind::LoseNode, &node.name, &[index]);
        }
        for (zone, nodes) in cluster.zones() {
            add(Kind::LoseZone, zone, &nodes);
        }
        if cluster.nodes.len() > 1 {
            for (index, node) in cluster.nodes.iter().enumerate() {
                add(Kind::CutNode, &node.name, &[index]);
            }
        }
        for (zone, nodes) in cluster.zones().into_iter().filter(|(_, nodes)| *nodes != everyone) {
            add(Kind::CutZone, zone, &nodes);
        }
        add(Kind::PowerCut, "", &everyone);
        add(Kind::RollingRestart, "", &everyone);
        for (index, node) in cluster.nodes.iter().enumerate() {
            add(Kind::Crash, &node.name, &[index]);
        }
        all
    }

    /// One node of each outage that `words` name by itself, and not by its kind.
    pub(crate) fn nodes_named<'a>(
        cluster: &Cluster,
        words: impl Iterator<Item = &'a String>,
    ) -> Vec<usize> {
        let all = Self::all(cluster, Duration::ZERO);
        words.filter_map(|word| Some(all.iter().find(|it| it.name == *word)?.nodes[0])).collect()
    }

    pub(crate) const fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Its length, if it is a partition.
    pub(super) fn cut_for(&self) -> Option<Duration> {
        matches!(self.kind, Kind::CutNode | Kind::CutZone).then_some(self.cut_for)
    }

    /// The nodes that it hits.
    pub(super) fn nodes(&self) -> &[usize] {
        &self.nodes
    }

    /// A sentence without its full stop.
    pub(crate) fn description(&self) -> String {
        let target = &self.target;
        match self.kind {
            Kind::LoseNode => format!("Node {target} is lost for good, with its disk"),
            Kind::LoseZone => format!("Zone {target} is lost for good, with its disks"),
            Kind::CutNode => format!("Node {target} is cut off for {}", text::time(self.cut_for)),
            Kind::CutZone => format!("Zone {target} is cut off for {}", text::time(self.cut_for)),
            Kind::PowerCut => format!("All nodes lose power for {}", text::time(POWER_RETURNS)),
            Kind::RollingRestart => "All nodes restart in turn".to_owned(),
            Kind::Crash => {
                format!("Node {target} is killed, and is back after {}", text::time(RESTART))
            }
        }
    }

    /// The end of a sentence such as "12 messages are lost".
    pub(super) fn cause_of_loss(&self) -> String {
        match self.kind {
            Kind::LoseNode => format!("with {}", self.target),
            Kind::LoseZone => format!("with zone {}", self.target),
            Kind::CutNode | Kind::CutZone | Kind::PowerCut | Kind::RollingRestart | Kind::Crash => {
                self.circumstance()
            }
        }
    }

    /// The end of a sentence such as "12 messages are delivered twice".
    pub(super) fn circumstance(&self) -> String {
        let target = &self.target;
        match self.kind {
            Kind::LoseNode => format!("when {target} is lost"),
            Kind::LoseZone => format!("when zone {target} is lost"),
            Kind::CutNode => format!("when {target} is cut off"),
            Kind::CutZone => format!("when zone {target} is cut off"),
            Kind::PowerCut => "in a power cut".to_owned(),
            Kind::RollingRestart => "in a rolling restart".to_owned(),
            Kind::Crash => format!("when {target} crashes"),
        }
    }

    /// The tables `[[fault]]` and `[run]` of its scenario. `nodes`: its nodes as that names them.
    pub(super) fn tables(&self, cluster: &Cluster, nodes: &str) -> String {
        let down = cluster.settings.drain_on_stop + cluster.settings.stop_wait + RESTART;
        let gap = down + RESTART_GAP;
        let (fault, lasts) = match self.kind {
            Kind::LoseNode | Kind::LoseZone => (
                format!("label = \"destroyed\"\nkill = {{ node = {nodes}, disk = \"destroyed\" }}"),
                cluster.settings.takeover_after.min(FAILOVER_MAX),
            ),
            Kind::CutNode | Kind::CutZone => {
                let lasts = span::format(self.cut_for);
                (format!("for = \"{lasts}\"\npartition = {{ cut_off = {nodes} }}"), self.cut_for)
            }
            Kind::PowerCut => {
                let restart = span::format(POWER_RETURNS);
                let crash =
                    format!("node = \"all\", disk = \"power_loss\", restart = \"{restart}\"");
                (format!("label = \"power cut\"\nkill = {{ {crash} }}"), POWER_RETURNS)
            }
            Kind::Crash => {
                let crash = format!("node = {nodes}, restart = \"{}\"", span::format(RESTART));
                (format!("label = \"killed\"\nkill = {{ {crash} }}"), RESTART)
            }
            Kind::RollingRestart => {
                let times =
                    format!("down = \"{}\", gap = \"{}\"", span::format(down), span::format(gap));
                let lasts = gap * self.nodes.len() as u32 - RESTART_GAP;
                (format!("rolling_restart = {{ {times} }}"), lasts)
            }
        };
        let at = span::format(BEGINS);
        let heal = span::format(BEGINS + lasts + AFTERWARDS);
        format!("[[fault]]\nat = \"{at}\"\n{fault}\n\n[run]\nheal = \"{heal}\"\n")
    }
}

/// The outages that a flag names, by their names or their kinds.
pub(crate) struct Selection<'a>(&'a [String]);

impl<'a> Selection<'a> {
    /// Refuses a word that selects nothing. A guard must not pass because it has checked nothing.
    pub(crate) fn new(flag: &str, words: &'a [String], all: &[Outage]) -> Result<Self, String> {
        let selects = |word: &&String| all.iter().any(|outage| Self::names(word, outage));
        let Some(word) = words.iter().find(|word| !selects(word)) else { return Ok(Self(words)) };
        if word == Kind::CutNode.name() {
            return Err(format!("{flag} {word}: that needs two nodes"));
        }
        if Kind::ALL.iter().any(|kind| kind.name() == word) {
            let zones = if word == Kind::CutZone.name() { "two zones" } else { "a zone" };
            return Err(format!(
                "{flag} {word}: that needs {zones}; topology_zone names a node's zone"
            ));
        }
        let kinds = Kind::ALL.map(Kind::name).join(", ");
        let names = all.iter().filter(|outage| !outage.target.is_empty()).map(|it| &it.name);
        let names = grapevine_format::listed(names, NAMES_SHOWN_MAX);
        Err(format!(
            "{flag} {word:?}: there is no such outage; write all, {kinds}, or one of {names}"
        ))
    }

    fn names(word: &str, outage: &Outage) -> bool {
        ["all", outage.kind.name(), &outage.name].contains(&word)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, outage: &Outage) -> bool {
        self.0.iter().any(|word| Self::names(word, outage))
    }
}
