//! Runs a shell command for each job, with the body as its input. The job is done if the command
//! exits with 0, and is retried otherwise.

mod settings;

use std::error::Error;
use std::io;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use grapevine_client::{ChannelName, Consumer, Delivery, Options, Stopper, Subscription};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let command = std::env::args().nth(1).ok_or("usage: worker COMMAND")?;
    let msg_timeout = Duration::from_secs(20);
    let mut consumer = Consumer::start(Subscription {
        topic: settings::topic()?,
        channel: ChannelName::new("send")?,
        nodes: Vec::new(),
        lookups: settings::gateways(4156)?,
        options: Options { max_in_flight: 12, msg_timeout, ..settings::options()? },
        must_reach_nodes: false,
    })
    .await?;
    stop_on_signal(consumer.stopper())?;
    report_failures(&consumer);
    // After a stop, this loop ends when the running jobs are answered, or after 30 s.
    while let Some(delivery) = consumer.next().await {
        tokio::spawn(handle(command.clone(), delivery));
    }
    Ok(())
}

async fn handle(command: String, delivery: Delivery) {
    match keep_touching(&delivery, run(&command, delivery.body())).await {
        Ok(()) => delivery.finish(),
        Err(error) => {
            eprintln!("{} failed in attempt {}: {error}", delivery.id(), delivery.attempts());
            // The channel's policy chooses the delay. `requeue` would pause all other jobs.
            delivery.requeue_after(Duration::ZERO);
        }
    }
}

/// Waits for `work`, and keeps the job from timing out meanwhile.
async fn keep_touching<T>(delivery: &Delivery, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        match timeout(Duration::from_secs(5), &mut work).await {
            Ok(result) => return result,
            Err(_) => delivery.touch(),
        }
    }
}

async fn run(command: &str, body: &[u8]) -> io::Result<()> {
    let mut child = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::piped())
        // Ctrl-C must stop the worker, but not the jobs that it waits for.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // A command need not read its input, so only its status counts.
        let _ = input.write_all(body).await;
    }
    let status = child.wait().await?;
    if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
}

fn stop_on_signal(stopper: Stopper) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        stopper.stop();
        eprintln!("stopping");
    });
    Ok(())
}

/// The consumer retries by itself, so a wrong secret or CA would otherwise go unnoticed.
fn report_failures(consumer: &Consumer) {
    let mut failures = consumer.failures();
    tokio::spawn(async move {
        while failures.changed().await.is_ok() {
            if let Some(error) = &*failures.borrow() {
                eprintln!("{error}");
            }
        }
    });
}
