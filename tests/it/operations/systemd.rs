//! What a node tells systemd. The tests play systemd's part; `tests/deploy` has the real one.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use tempfile::TempDir;

use crate::support::{LIMIT, Nsqd, Outcome, get, run_to_exit, socket_folder};

#[test]
fn systemd_is_notified_when_clients_are_served() {
    let folder = socket_folder();
    let path = folder.path().join("notify");
    assert_notifies(&UnixDatagram::bind(&path).expect("a socket"), path.as_os_str());
}

#[cfg(target_os = "linux")]
#[test]
fn systemd_is_notified_at_an_abstract_socket_too() {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::SocketAddr;

    // No other test has this folder, and so none has its name.
    let folder = socket_folder();
    let name = folder.path().display().to_string();
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let systemd = UnixDatagram::bind_addr(&address).expect("a socket");
    assert_notifies(&systemd, format!("@{name}").as_ref());
}

#[track_caller]
fn assert_notifies(systemd: &UnixDatagram, address: &OsStr) {
    systemd.set_read_timeout(Some(LIMIT)).expect("a timeout");
    let node = Nsqd::prepare(&["-log-level=fatal"]);
    let mut child = node.command().env("NOTIFY_SOCKET", address).spawn().expect("it starts");
    let mut message = [0; 64];
    let received = systemd.recv(&mut message);
    let readiness = get(&node.http(), "/health/ready");
    child.kill().expect("killed");
    child.wait().expect("reaped");
    assert_eq!(&message[..received.expect("a notification")], b"READY=1\n");
    assert_eq!(readiness.expect("an answer").status, 200);
}

#[test]
fn under_systemd_a_bad_config_file_has_the_exit_code_that_prevents_a_restart() {
    let folder = socket_folder();
    let path = folder.path().join("grapevine.toml");
    let exit_code = |text: &str, is_under_systemd: bool| {
        std::fs::write(&path, text).expect("written");
        let node = Nsqd::prepare(&[&format!("-config={}", path.display())]);
        let mut command = node.command();
        command.env_remove("NOTIFY_SOCKET");
        if is_under_systemd {
            command.env("NOTIFY_SOCKET", folder.path().join("notify"));
        }
        run_to_exit(command).code
    };
    for bad in ["= 5", "msg_timeout = \"soon\""] {
        assert_eq!(exit_code(bad, true), Some(2), "{bad}");
        assert_eq!(exit_code(bad, false), Some(1), "{bad}");
    }
    let not_there_yet = format!("gossip_key_file = {:?}", folder.path().join("keys.toml"));
    assert_eq!(exit_code(&not_there_yet, true), Some(1));
}

#[test]
fn under_systemd_an_invalid_auth_key_or_policy_file_prevents_a_restart_and_a_missing_one_does_not()
{
    let folder = socket_folder();
    let invalid = folder.path().join("invalid.toml");
    std::fs::write(&invalid, "= 5").expect("written");
    let missing = folder.path().join("missing.toml");
    let command_of = |program: &str, flag: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_grapevine"));
        command.current_dir(folder.path()).args([program, flag]);
        match program {
            "gateway" => command.arg("-lookupd-http-address=127.0.0.1:1"),
            _ => command
                .args(["tcp", "http", "gossip"].map(|it| format!("-{it}-address=127.0.0.1:0"))),
        };
        if program == "nsqd" {
            command.args(["-lookup-tcp-address=", "-lookup-http-address="]);
        }
        command.args(flag.starts_with("-auth-file").then_some("-http-auth"));
        command
    };
    for (program, flag) in [
        ("nsqd", "-auth-file"),
        ("nsqd", "-gossip-key-file"),
        ("nsqd", "-policy-file"),
        ("nsqlookupd", "-auth-file"),
        ("nsqlookupd", "-gossip-key-file"),
        ("gateway", "-auth-file"),
    ] {
        for (file, is_under_systemd, code) in
            [(&invalid, true, 2), (&invalid, false, 1), (&missing, true, 1)]
        {
            let mut command = command_of(program, &format!("{flag}={}", file.display()));
            command.env_remove("NOTIFY_SOCKET");
            command.envs(is_under_systemd.then(|| ("NOTIFY_SOCKET", folder.path().join("notify"))));
            let Outcome { code: found, stderr, .. } = run_to_exit(command);
            assert_eq!(found, Some(code), "{program} {flag}: {stderr}");
            assert!(stderr.contains(&format!("{flag} {file:?}")), "{program}: {stderr}");
        }
    }
}

#[test]
fn lines_have_priorities_only_if_they_go_to_the_journal() {
    let folder = TempDir::new().expect("a folder");
    let path = folder.path().join("log");
    let inode = File::create(&path).and_then(|file| file.metadata()).expect("a file");
    let log_with = |journal_stream: &str| {
        let missing = format!("-data-path={}", folder.path().join("missing").display());
        let node = Nsqd::prepare(&[&missing, "-verbose"]);
        let stderr = File::create(&path).expect("emptied");
        let mut command = node.command();
        command.env("JOURNAL_STREAM", journal_stream).stderr(stderr).status().expect("it runs");
        std::fs::read_to_string(&path).expect("a log")
    };
    let log = log_with(&format!("{}:{}", inode.dev(), inode.ino()));
    for (priority, level) in [("<6>", "INFO"), ("<4>", "WARNING"), ("<2>", "FATAL")] {
        assert!(log.lines().any(|it| it.starts_with(priority) && it.contains(level)), "{log}");
    }
    let log = log_with("0:0");
    assert!(log.contains("FATAL") && !log.lines().any(|it| it.starts_with('<')), "{log}");
}
