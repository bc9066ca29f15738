//! Publishes each line of its input. A line has an ordering key, an id and the body, with a space
//! between them.

mod settings;

use std::error::Error;

use grapevine_client::{FailoverProducer, Message};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let topic = settings::topic()?;
    let producer = FailoverProducer::new(settings::gateways(4155)?, settings::options()?)?;
    // This blocks only the main thread. The connections run on the runtime's other threads.
    for line in std::io::stdin().lines() {
        let line = line?;
        let words: Vec<&str> = line.splitn(3, ' ').collect();
        let [key, id, body] = words[..] else {
            return Err(format!("{line:?} is not KEY ID BODY").into());
        };
        let message = Message::new(body.to_owned()).with_key(key).with_id(id);
        producer.publish(&topic, message).await?;
        println!("published {body}");
    }
    Ok(())
}
