//! Asks several servers at the same time, with a deadline.

use std::time::Duration;

use grapevine_net::task::Tasks;
use tokio::time::{Instant, timeout_at};

use crate::servers::Unanswered;

/// Maximum number of servers that are asked at the same time.
const ASKED_MAX: usize = 128;

/// Minimum time that a page waits for the slower half of the servers.
const PAGE_WAIT_MIN: Duration = Duration::from_millis(800);

/// Maximum time that a page waits for a detail.
const BRIEF: Duration = Duration::from_secs(1);

/// How long to wait for the last answers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Timeout {
    /// As long as the flags say: for programs, and for changes.
    Full,
    /// Four times as long as the faster half of the servers took, because a person waits.
    Page,
    /// Never longer than `BRIEF`, because the page is useful without the answer.
    Brief,
}

/// The address of each server, with its answer or its error.
pub type Replies<T> = Vec<(String, Result<T, Unanswered>)>;

/// Separates the answers from the errors.
pub fn split<T>(replies: Replies<T>) -> (Vec<(String, T)>, Vec<Unanswered>) {
    let mut answers = Vec::new();
    let mut errors = Vec::new();
    for (address, reply) in replies {
        match reply {
            Ok(answer) => answers.push((address, answer)),
            Err(error) => errors.push(error),
        }
    }
    (answers, errors)
}

/// Asks all `addresses`. The answers are in the same order.
pub async fn side_by_side<T, F>(
    addresses: &[String],
    timeout: Timeout,
    ask: impl Fn(String) -> F,
) -> Replies<T>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Unanswered>> + Send + 'static,
{
    let started = Instant::now();
    let mut asking = Tasks::default();
    let mut answers: Vec<Option<Result<T, Unanswered>>> = addresses.iter().map(|_| None).collect();
    let mut waiting = addresses.iter().enumerate();
    let mut count = 0;
    let mut end = (timeout == Timeout::Brief).then(|| started + BRIEF);
    loop {
        while asking.len() < ASKED_MAX
            && let Some((index, address)) = waiting.next()
        {
            let answer = ask(address.clone());
            asking.spawn(async move { (index, answer.await) });
        }
        let next = match end {
            Some(end) => timeout_at(end, asking.join_next()).await,
            None => Ok(asking.join_next().await),
        };
        let Ok(Some(answer)) = next else { break };
        let (index, answer) = answer.expect("asking does not panic");
        answers[index] = Some(answer);
        count += 1;
        let is_half = count * 2 >= addresses.len();
        if timeout == Timeout::Page && end.is_none() && is_half {
            end = Some(started + PAGE_WAIT_MIN.max(started.elapsed() * 4));
        }
    }
    let late = |address: &String| late(address, started.elapsed());
    let answers = addresses.iter().zip(answers);
    answers
        .map(|(address, answer)| (address.clone(), answer.unwrap_or_else(|| Err(late(address)))))
        .collect()
}

/// At most `count` of `all`, at even distances. This chooses whom to ask if each answer is about
/// the whole cluster, so that all answers together would grow with the square of its size.
pub fn spread<T>(all: Vec<T>, count: usize) -> Vec<T> {
    let len = all.len();
    let chosen = all.into_iter().enumerate().filter(|(place, _)| place * count % len < count);
    chosen.map(|(_, one)| one).collect()
}

/// The error of a server that has not answered in time.
pub fn late(address: &str, waited: Duration) -> Unanswered {
    // Rounded, so that an open page does not change with each update.
    let reason = format!("no answer within {:.1} s", waited.as_secs_f64());
    Unanswered { address: address.to_owned(), reason, status: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of `count` servers answer; the first `slow` of them take `time`.
    async fn ask(count: usize, slow: usize, time: Duration, timeout: Timeout) -> usize {
        let addresses: Vec<String> = (0..count).map(|number| number.to_string()).collect();
        let answers = side_by_side(&addresses, timeout, |address| async move {
            if address.parse::<usize>().unwrap() < slow {
                tokio::time::sleep(time).await;
            }
            Ok(address)
        });
        let answers = answers.await;
        for (address, answer) in &answers {
            let named = answer.as_ref().unwrap_or_else(|error| &error.address);
            assert_eq!(named, address, "answers are in the order of the questions");
        }
        answers.iter().filter(|(_, answer)| answer.is_ok()).count()
    }

    #[test]
    fn a_sample_covers_the_whole_list() {
        assert_eq!(spread(Vec::from_iter(0..10), 4), [0, 3, 5, 8]);
        assert_eq!(spread(vec![1, 2], 4), [1, 2]);
        assert_eq!(spread(vec![1, 2], 0), [0; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_does_not_wait_for_nodes_that_hang() {
        assert_eq!(ask(100, 10, Duration::from_secs(600), Timeout::Page).await, 90);
    }

    #[tokio::test(start_paused = true)]
    async fn programs_get_every_answer_and_so_does_a_page_if_nobody_is_faster() {
        let time = PAGE_WAIT_MIN + Duration::from_millis(100);
        assert_eq!(ask(300, 10, time, Timeout::Full).await, 300);
        assert_eq!(ask(1, 1, time, Timeout::Page).await, 1);
    }
}
