//! Runs every command of the program against a guarded cluster.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::process::Command;

use serde_json::Value;

use super::PRIVATE;
use super::cluster::{Guarded, grapevine, output_of};
use super::load::{Load, POLICY};
use crate::support::{AuthServer, Port, Running, eventually, eventually_ok, get};

/// The commands that [`run_all`] does not run itself, and why.
const NOT_RUN: [(&str, &str); 3] = [
    ("nsqd", "the nodes are running it"),
    ("gateway", "the standalone gateway is running it"),
    ("cluster", "it starts nodes of its own, and connects to no others"),
];

/// Runs all commands. Fails if the help of the program names one that was not among them.
pub(super) fn run_all(cluster: &Guarded, load: &Load<'_>) {
    let operator = Operator { cluster, used: RefCell::default() };
    operator.inspect();
    operator.handle_messages();
    operator.handle_dead_letters();
    operator.use_tools_of_nsq();
    operator.use_nsqadmin();
    operator.back_up();
    operator.drain(load);
    operator.forget_a_lookup();
    operator.use_local_commands();
    load.wait_for_round();
    operator.change_policies();

    let mut missing = offered();
    missing.retain(|command| !operator.used.borrow().contains(command));
    missing.retain(|command| NOT_RUN.iter().all(|(name, _)| name != command));
    assert!(missing.is_empty(), "run these commands with every guard on: {missing:?}");
}

/// The commands that the help lists. One with verbs in its usage line is there with each of them
/// too, as in `dead list`.
fn offered() -> BTreeSet<String> {
    let help = |line: &str| output_of(grapevine(line)).expect("a help text");
    let mut all = BTreeSet::new();
    for line in help("help").lines().filter(|line| line.starts_with("  ")) {
        let name = line.split_whitespace().next().expect("a name");
        let usage = format!("Usage of grapevine {name} ");
        let text = help(&format!("help {name}"));
        let words = text.lines().find_map(|line| line.strip_prefix(&usage)).unwrap_or_default();
        let words = words.split(|letter: char| !letter.is_ascii_alphabetic());
        let verbs = words.filter(|word| word.starts_with(char::is_lowercase) && *word != "flags");
        all.extend(verbs.map(|verb| format!("{name} {verb}")));
        all.insert(name.to_owned());
    }
    assert!(all.contains("status") && all.contains("members forget"), "{all:?}");
    all
}

struct Operator<'a> {
    cluster: &'a Guarded,
    /// The first word of each command line, and the first two.
    used: RefCell<BTreeSet<String>>,
}

impl Operator<'_> {
    /// A command without further flags.
    fn bare(&self, line: &str) -> Command {
        let words = Vec::from_iter(line.split_whitespace().take(2));
        self.used.borrow_mut().extend([words[0].to_owned(), words.join(" ")]);
        grapevine(line)
    }

    /// A command with the operator's CA, certificate and secret.
    fn secured(&self, line: &str) -> Command {
        let mut command = self.bare(line);
        command.args(self.cluster.files().client_flags("operator"));
        command
    }

    /// The same, which asks the first node.
    fn command(&self, line: &str) -> Command {
        self.secured(&format!("{line} {}", self.cluster.nodes()[0].flag()))
    }

    /// Runs a command that asks the first node, and must print `text`.
    #[track_caller]
    fn says(&self, line: &str, text: &str) {
        assert_prints(self.command(line), text);
    }

    /// The same for a command that changes nothing, and may have to wait for gossip.
    #[track_caller]
    fn soon_says(&self, line: &str, text: &str) -> String {
        eventually_ok(&format!("{line} says {text:?}"), || {
            let said = output_of(self.command(line))?;
            if said.contains(text) { Ok(said) } else { Err(said) }
        })
    }

    fn inspect(&self) {
        let (files, nodes) = (self.cluster.files(), self.cluster.nodes());
        let last = nodes[2].nsqd().http();
        let status = self.soon_says("status -wait -json", r#""homes":[{"#);
        let status: Value = serde_json::from_str(&status).expect("JSON");
        let states = status["nodes"].as_array().expect("a list").iter().map(|it| &it["state"]);
        assert_eq!(states.filter(|state| *state != "no_answer").count(), 3, "{status}");
        self.says("topics", "ordered/standalone");
        self.says("members", &last);
        self.says("lookup spread", &last);
        self.says("key status", "key 2: all use it");
        self.says("simulate what-if --outage=power-cut", "power-cut");
        // The count ends each load, because a short time can be over before TLS has connected.
        let light = "-rounds=1 -messages=10 -duration=1m -http-connections=2";
        self.says(&format!("bench -only=single,http {light}"), "HTTP, 2 connections");
        // These pass the caller's secret on to the nodes.
        for (address, request) in [
            (nodes[0].gateway().https(), "GET /stats?format=json"),
            (self.cluster.standalone().https(), "GET /stats?format=json"),
            (nodes[0].https(), "GET /admin/api/topics/spread"),
        ] {
            let answer = eventually_ok(request, || files.https("operator", &address, request, ""));
            assert!(answer.text().contains("standalone"), "{request}: {}", answer.text());
        }
    }

    fn handle_messages(&self) {
        let body = format!("{PRIVATE}-of-pub");
        let publish = format!("pub jobs {body}");
        self.says("create jobs/work", "created jobs/work");
        self.says(&publish, "published");
        self.soon_says("peek jobs/work", &body);
        self.says("pause jobs/work", "paused");
        self.says("resume jobs/work", "resumed");
        self.says("sub -n=1 jobs/work", &body);
        self.says(&publish, "published");
        self.says("seek -yes jobs/work newest", "1 message dropped");
        self.says(&publish, "published");
        self.says("empty -yes jobs/work", "emptied");
        self.says("delete -yes jobs", "deleted");
    }

    /// Only an ordered channel lets a command make a dead letter.
    fn handle_dead_letters(&self) {
        let body = format!("{PRIVATE}-that-fails");
        self.says("create ordered2/send", "created ordered2/send");
        self.says(&format!("pub ordered2 {body}"), "published");
        let address = self.cluster.nodes()[0].https();
        for (verb, done) in [("return", "returned: 1"), ("drop", "dropped: 1")] {
            let take = "POST /message/take?topic=ordered2&channel=send&timeout=15m";
            let id = eventually_ok("the message blocks its key", || {
                let taken = self.cluster.files().https("service", &address, take, "")?.json();
                taken["messages"][0]["id"].as_str().map(str::to_owned).ok_or(taken.to_string())
            });
            self.says(&format!("dead make ordered2/send -id={id}"), "made a dead letter");
            self.soon_says("dead list ordered2/send", &body);
            self.says(&format!("dead {verb} -yes ordered2/send"), done);
        }
        self.says(&format!("pub ordered2 {PRIVATE}-unwanted"), "published");
        self.says("retry -yes ordered2/send", "No such job");
        self.says("cancel -yes -contains=unwanted ordered2/send", "cancelled: 1 job");
        self.says("rebalance", "move");
    }

    /// Passes a message through `to_nsq`, `nsq_to_nsq` and the tools that consume.
    fn use_tools_of_nsq(&self) {
        let (files, nodes) = (self.cluster.files(), self.cluster.nodes());
        let lookup = format!("-lookupd-http-address={}", nodes[0].nsqd().http());
        let body = format!("{PRIVATE}-of-stdin");
        for queue in ["lines/copy", "lines/file", "copies/tail", "open/post"] {
            self.says(&format!("create {queue}"), "created");
        }
        files.write("input", &body);
        let mut to_nsq = self
            .secured(&format!("to_nsq -topic=lines -nsqd-tcp-address={}", nodes[1].nsqd().tcp()));
        to_nsq.stdin(File::open(files.path("input")).expect("a file"));
        assert_prints(to_nsq, "");
        let stat = format!("nsq_stat -topic=lines -channel=copy -count=1 -interval=10ms {lookup}");
        eventually_ok("nsq_stat finds the channel", || output_of(self.secured(&stat)));

        let _copying = Running::start(self.secured(&format!(
            "nsq_to_nsq -topic=lines -channel=copy -destination-topic=copies {lookup} \
             -destination-nsqd-tcp-address={}",
            nodes[2].nsqd().tcp()
        )));
        assert_prints(
            self.secured(&format!("nsq_tail -topic=copies -channel=tail -n=1 {lookup}")),
            &body,
        );

        let mut to_file = self.secured(&format!("nsq_to_file -topic=lines -channel=file {lookup}"));
        to_file.arg(files.flag("output-dir", "archive"));
        let _archiving = Running::start(to_file);
        eventually("nsq_to_file has written the message", || {
            let written = std::fs::read_dir(files.path("archive")).into_iter().flatten().flatten();
            written
                .flat_map(|file| std::fs::read_to_string(file.path()))
                .any(|it| it.contains(&body))
        });

        // This endpoint has no TLS, so its message is not a private one.
        let endpoint = AuthServer::start(|_| (200, String::new()));
        self.says("pub open for-everyone", "published");
        let _posting = Running::start(self.secured(&format!(
            "nsq_to_http -topic=open -channel=post {lookup} -get=http://{}/?body=%s",
            endpoint.address()
        )));
        eventually("nsq_to_http has sent the message", || {
            endpoint.paths().iter().any(|request| request.contains("for-everyone"))
        });
    }

    /// nsqadmin has NSQ's own flags for TLS.
    fn use_nsqadmin(&self) {
        let (files, port) = (self.cluster.files(), Port::reserve());
        let lookup = self.cluster.nodes()[0].nsqd().http();
        let line =
            format!("nsqadmin -http-address={} -lookupd-http-address={lookup}", port.address());
        let mut nsqadmin = self.bare(&line);
        let flags = files.client_flags("operator");
        nsqadmin.args(flags.map(|flag| flag.replacen("-tls-", "-http-client-tls-", 1)));
        let _serving = Running::start(nsqadmin);
        eventually_ok("nsqadmin shows the channels", || {
            let answer = get(&port.address(), "/api/topics/spread").map_err(|it| it.to_string())?;
            if answer.text().contains("standalone") { Ok(()) } else { Err(answer.text()) }
        });
    }

    fn back_up(&self) {
        let made = output_of(self.command("backup -json")).expect("backups");
        let made: Value = serde_json::from_str(&made).expect("JSON");
        for node in self.cluster.nodes() {
            let mut check = self.bare("check");
            check.arg(made[node.nsqd().http()]["path"].as_str().expect("a backup of each node"));
            assert_prints(check, "");
        }
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut fetch = self.command("backup -existing");
        fetch.arg("-output").arg(folder.path());
        assert_prints(fetch, "SHA-256");
        let archive = folder.path().read_dir().expect("a folder").flatten().next();
        let mut restore = self.bare("restore");
        restore.arg(archive.expect("an archive").path()).arg(folder.path().join("data"));
        assert_prints(restore, "is restored");
        self.says("backup -remove", "backup removed");
    }

    fn drain(&self, load: &Load<'_>) {
        let node = &self.cluster.nodes()[2];
        let name = node.nsqd().http();
        self.says(&format!("drain {name}"), "draining");
        // Its gateway now passes publishes on to the other nodes.
        load.wait_for_publishes(&[node.gateway().tcp(), node.gateway().https()]);
        self.says(&format!("drain -wait {name}"), "empty");
        self.says(&format!("drain -undo {name}"), "accepting messages");
    }

    fn forget_a_lookup(&self) {
        let (files, gossip) = (self.cluster.files(), Port::reserve());
        let mut lookup = self.bare(&format!(
            "nsqlookupd -http-address= -tcp-address= -broadcast-address=127.0.0.1 \
             -gossip-address={} -gossip-seed-address={}",
            gossip.address(),
            self.cluster.nodes()[0].nsqd().gossip()
        ));
        lookup.arg(files.flag("gossip-key-file", "keys.toml"));
        let lookup = Running::start(lookup);
        self.soon_says("members", &gossip.address());
        drop(lookup);
        eventually_ok("the lookup is down, and is forgotten", || {
            output_of(self.command(&format!("members forget -yes {}", gossip.address())))
        });
    }

    /// The commands that connect to nothing.
    fn use_local_commands(&self) {
        let completions = ["completions bash", "completions zsh", "completions fish"];
        for line in ["help", "version"].into_iter().chain(completions) {
            assert_prints(self.bare(line), "grapevine");
        }
        assert_prints(self.bare("key new"), "[[key]]");
        for line in ["man", "links"] {
            let folder = tempfile::tempdir().expect("a folder");
            let mut command = self.bare(line);
            command.arg(folder.path());
            assert_prints(command, "");
        }
    }

    fn change_policies(&self) {
        let files = self.cluster.files();
        files.write("policy.toml", &format!("{POLICY}max_attempts = 1000\n"));
        let mut set = self.command("policy set -yes");
        set.arg(files.path("policy.toml"));
        assert_prints(set, "");
        let mut edit = self.command("policy edit -yes");
        edit.env("VISUAL", "echo 'message_ttl = \"1h\"' >>");
        assert_prints(edit, "");
        self.says("policy get", "max_attempts = 1000\nmessage_ttl");
        self.says("policy remove -yes", "");
    }
}

#[track_caller]
fn assert_prints(command: Command, text: &str) {
    match output_of(command) {
        Ok(said) => assert!(said.contains(text), "{text:?} is not in: {said}"),
        Err(said) => panic!("{said}"),
    }
}
