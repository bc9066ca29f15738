//! The latency workload without a server, which shows the share of the machine in the latency.
//!
//! A message takes a path of the same shape: the publisher's thread, a loopback socket, a thread
//! that only forwards bytes, a second socket, and the consumer's thread.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;

use hdrhistogram::Histogram;

use super::flags::BenchFlags;
use super::latency::{self, Schedule};
use super::load::{Load, Tally};
use super::{Broken, Halt, Target};

/// Bytes of one read, and of the messages that the publisher collects for one write.
const BUFFER_BYTES: usize = 64 << 10;

/// The ages of all messages at their arrival, in nanoseconds.
pub(super) async fn measure(
    flags: &BenchFlags,
    target: &Target,
    halt: &Halt,
) -> Result<Histogram<u64>, Broken> {
    let (publisher, inlet) = socket_pair().map_err(Broken::Echo)?;
    let (sink, consumer) = socket_pair().map_err(Broken::Echo)?;
    let schedule = Arc::new(Schedule::new(flags));
    let tally = schedule.tally();

    // Each thread closes its sockets when it ends, which ends the next one.
    let mut load = Load::new();
    load.spawn_blocking(move || forward(inlet, sink).map_err(Broken::Echo));
    let shared = Arc::clone(&schedule);
    load.spawn_blocking(move || consume(consumer, &shared).map_err(Broken::Echo));
    let shared = Arc::clone(&schedule);
    let shared_tally = Arc::clone(&tally);
    load.spawn_blocking(move || publish(publisher, &shared, &shared_tally).map_err(Broken::Echo));
    schedule.finish(load, &tally, target, halt).await
}

/// Both ends of a new TCP connection over loopback.
fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let writer = TcpStream::connect(listener.local_addr()?)?;
    writer.set_nodelay(true)?;
    let (reader, _) = listener.accept()?;
    Ok((writer, reader))
}

fn publish(socket: TcpStream, schedule: &Schedule, tally: &Tally) -> io::Result<()> {
    let mut socket = io::BufWriter::with_capacity(BUFFER_BYTES, socket);
    let mut body = schedule.body();
    let mut next = 0;
    while let Some(due) = schedule.wait_for(next, tally) {
        next = due.end;
        for index in due {
            schedule.stamp(index, &mut body);
            socket.write_all(&body)?;
        }
        socket.flush()?;
    }
    Ok(())
}

fn forward(inlet: TcpStream, mut sink: TcpStream) -> io::Result<()> {
    let mut inlet = BufReader::with_capacity(BUFFER_BYTES, inlet);
    loop {
        let bytes = inlet.fill_buf()?;
        let count = bytes.len();
        if count == 0 {
            return Ok(());
        }
        sink.write_all(bytes)?;
        inlet.consume(count);
    }
}

fn consume(socket: TcpStream, schedule: &Schedule) -> io::Result<()> {
    let mut socket = BufReader::with_capacity(BUFFER_BYTES, socket);
    let mut body = schedule.body();
    let mut ages = latency::no_ages();
    while !socket.fill_buf()?.is_empty() {
        socket.read_exact(&mut body)?;
        ages.saturating_record(schedule.age_of(&body));
    }
    schedule.report(ages);
    Ok(())
}
