//! tokio-nsq driver; the language it speaks is described in drivers/common.py.
use base64::{engine::general_purpose::STANDARD, Engine};
use serde_json::{json, Value};
use sha1::{Digest, Sha1};
use std::collections::HashSet;
use std::io::{BufRead, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc::{unbounded_channel, UnboundedReceiver};
use tokio_nsq::*;

fn emit(v: Value) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{v}");
    let _ = out.flush();
}

fn emit_msg(m: &NSQMessage) {
    let sha1: String = Sha1::digest(&m.body).iter().map(|b| format!("{b:02x}")).collect();
    let text = if m.body.len() <= 300 {
        String::from_utf8_lossy(&m.body).into_owned()
    } else {
        String::new()
    };
    let t = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
    emit(json!({"ev": "msg", "id": String::from_utf8_lossy(&m.id), "attempts": m.attempt,
               "len": m.body.len(), "sha1": sha1, "body": text, "t": t}));
}

fn strings(v: &Value) -> Vec<String> {
    v.as_array()
        .map(|a| a.iter().map(|s| s.as_str().unwrap().to_string()).collect())
        .unwrap_or_default()
}

fn shared(cfg: &Value) -> NSQConfigShared {
    let mut s = NSQConfigShared::new()
        .set_flush_interval(Duration::from_millis(20))
        .set_backoff_max_wait(Duration::from_secs(2));
    if cfg["snappy"] == true {
        s = s.set_compression(NSQConfigSharedCompression::Snappy);
    }
    if cfg["deflate"] == true {
        s = s
            .set_compression(NSQConfigSharedCompression::Deflate(NSQDeflateLevel::new(6).unwrap()));
    }
    if let Some(ca) = cfg["tls"]["ca"].as_str() {
        let mut c = rustls::ClientConfig::new();
        let mut pem = std::io::BufReader::new(std::fs::File::open(ca).unwrap());
        c.root_store.add_pem_file(&mut pem).unwrap();
        s = s.set_tls(NSQConfigSharedTLS::new("localhost").set_client_config(Arc::new(c)));
    }
    if let Some(secret) = cfg["auth"].as_str() {
        s = s.set_credentials(secret.as_bytes().to_vec());
    }
    s
}

fn decide(behave: &Value, m: &NSQMessage) -> String {
    let mode = behave["mode"].as_str().unwrap_or("fin");
    if ["requeue", "fail", "ignore"].contains(&mode) {
        if let Some(only) = behave["only"].as_str() {
            if !m.body.starts_with(only.as_bytes()) {
                return "fin".into();
            }
        }
        return if u64::from(m.attempt) < behave["until"].as_u64().unwrap() {
            mode.into()
        } else {
            "fin".into()
        };
    }
    if mode == "hold" && m.body.starts_with(b"warm") {
        return "fin".into();
    }
    mode.into()
}

async fn consume(cfg: Value, mut commands: UnboundedReceiver<Value>) {
    let topic = NSQTopic::new(cfg["topic"].as_str().unwrap()).unwrap();
    let channel = NSQChannel::new(cfg["channel"].as_str().unwrap()).unwrap();
    let lookupd = strings(&cfg["lookupd"]);
    let sources = if lookupd.is_empty() {
        NSQConsumerConfigSources::Daemons(strings(&cfg["nsqd"]))
    } else {
        let set: HashSet<String> = lookupd.iter().map(|a| format!("http://{a}")).collect();
        let poll = Duration::from_millis((cfg["poll_s"].as_f64().unwrap_or(1.0) * 1000.0) as u64);
        NSQConsumerConfigSources::Lookup(
            NSQConsumerLookupConfig::new().set_addresses(set).set_poll_interval(poll),
        )
    };
    let mut consumer = NSQConsumerConfig::new(topic, channel)
        .set_max_in_flight(cfg["max_in_flight"].as_u64().unwrap_or(1) as u32)
        .set_sources(sources)
        .set_shared(shared(&cfg))
        .set_rebalance_interval(Duration::from_millis(500))
        .build();
    emit(json!({"ev": "ready"}));
    let mut behave = cfg["behave"].clone();
    let mut held: Vec<NSQMessage> = Vec::new();
    loop {
        tokio::select! {
            c = commands.recv() => {
                let c = c.unwrap_or(json!({"op": "stop"}));
                match c["op"].as_str() {
                    Some("release") => {
                        behave = json!({"mode": "fin"});
                        for m in held.drain(..) {
                            m.finish().await;
                        }
                    }
                    _ => break,
                }
            }
            m = consumer.consume_filtered() => {
                let Some(m) = m else { break };
                emit_msg(&m);
                match decide(&behave, &m).as_str() {
                    "fin" => m.finish().await,
                    "hold" => held.push(m),
                    "requeue" => {
                        let d = behave["delay_ms"].as_u64().unwrap_or(0);
                        let how = if d == 0 { NSQRequeueDelay::NoDelay }
                                  else { NSQRequeueDelay::CustomDelay(Duration::from_millis(d)) };
                        m.requeue(how).await;
                    }
                    "ignore" => std::mem::forget(m),
                    "slow" => {
                        let d = Duration::from_millis(behave["ms"].as_u64().unwrap());
                        tokio::spawn(async move {
                            tokio::time::sleep(d).await;
                            m.finish().await;
                        });
                    }
                    "touch" => {
                        let d = Duration::from_millis(behave["every_ms"].as_u64().unwrap());
                        let times = behave["times"].as_u64().unwrap();
                        tokio::spawn(async move {
                            for _ in 0..times {
                                tokio::time::sleep(d).await;
                                m.touch().await;
                            }
                            tokio::time::sleep(d).await;
                            m.finish().await;
                        });
                    }
                    other => panic!("behave mode {other}"),
                }
            }
        }
    }
    tokio::time::sleep(Duration::from_millis(100)).await; // let the last FIN be flushed
}

async fn produce(cfg: Value, mut commands: UnboundedReceiver<Value>) {
    let mut p =
        NSQProducerConfig::new(cfg["nsqd"][0].as_str().unwrap()).set_shared(shared(&cfg)).build();
    let mut waiting = std::collections::VecDeque::new();
    loop {
        tokio::select! {
            c = commands.recv() => {
                let c = c.unwrap_or(json!({"op": "stop"}));
                let n = c["n"].clone();
                let topic = c["topic"].as_str().and_then(NSQTopic::new);
                let one = |v: &Value| STANDARD.decode(v.as_str().unwrap()).unwrap();
                let r = match c["op"].as_str() {
                    Some("pub") => p.publish(&topic.unwrap(), one(&c["body"])).await,
                    Some("mpub") => {
                        let all = c["bodies"].as_array().unwrap().iter().map(one).collect();
                        p.publish_multiple(&topic.unwrap(), all).await
                    }
                    Some("dpub") => {
                        let d = c["delay_ms"].as_u64().unwrap() as u32;
                        p.publish_deferred(&topic.unwrap(), one(&c["body"]), d).await
                    }
                    _ => break,
                };
                match r {
                    Ok(()) => waiting.push_back(n),
                    Err(e) => emit(json!({"ev": "err", "n": n, "error": e.to_string()})),
                }
            }
            e = p.consume() => match e {
                Some(NSQEvent::Healthy()) => emit(json!({"ev": "ready"})),
                Some(NSQEvent::Ok()) => emit(json!({"ev": "ok", "n": waiting.pop_front()})),
                Some(_) => {}
                None => {
                    for n in waiting.drain(..) {
                        emit(json!({"ev": "err", "n": n, "error": "connection ended"}));
                    }
                    emit(json!({"ev": "log", "text": "connection ended"}));
                    while let Some(c) = commands.recv().await {
                        if c["op"] == "stop" { break; }
                        emit(json!({"ev": "err", "n": c["n"], "error": "connection ended"}));
                    }
                    break;
                }
            }
        }
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    env_logger::Builder::new().filter_level("info".parse().unwrap()).init();
    let cfg: Value =
        serde_json::from_str(&std::env::args().nth(1).expect("one JSON argument")).unwrap();
    let (tx, rx) = unbounded_channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            let Ok(line) = line else { break };
            let _ = tx.send(serde_json::from_str(&line).unwrap());
        }
        let _ = tx.send(json!({"op": "stop"}));
    });
    if cfg["role"] == "consumer" {
        consume(cfg, rx).await;
    } else {
        produce(cfg, rx).await;
    }
    emit(json!({"ev": "closed"}));
    std::process::exit(0);
}
