//! `GET /dead`: one page of a channel's dead letters.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use axum::extract::State;
use grapevine_broker::BacklogEnd;
use grapevine_clock::wall_ns;
use grapevine_http::{ApiError, Outcome, Query, json};
use grapevine_protocol::documents::{DetailedLetter, LetterKey, LettersPage};

use super::{Selection, blocking};
use crate::Node;

/// Most dead letters in an answer.
const SHOWN_MAX: usize = 256;

/// A pass over the letters. The newest may be anywhere, since a node also has the letters of nodes
/// that have failed or drained.
struct Listing {
    selection: Arc<Selection>,
    /// Only older letters than this one are shown.
    before: Option<LetterKey>,
    /// The newest ones so far. The number tells apart letters that were stored twice.
    newest: BTreeMap<(LetterKey, u64), DetailedLetter>,
    page: LettersPage,
    from: Option<BacklogEnd>,
    is_over: bool,
}

impl Listing {
    fn new(selection: Arc<Selection>, query: &Query) -> Result<Self, ApiError> {
        let newest_first = match query.first("order") {
            None | Some("oldest") => false,
            Some("newest") => true,
            Some(_) => return Err(ApiError::bad_request("INVALID_ARG_ORDER")),
        };
        let before = query.first("before").map(|text| {
            let key = LetterKey::parse(text).filter(|_| newest_first);
            key.ok_or(ApiError::bad_request("INVALID_ARG_BEFORE"))
        });
        let before = before.transpose()?;
        let topic = selection.dead.name().to_string();
        let page =
            LettersPage { topic, newest_first, counted_at: wall_ns(), ..LettersPage::default() };
        Ok(Self { selection, before, newest: BTreeMap::new(), page, from: None, is_over: false })
    }

    /// Reads the next few letters from their files.
    fn step(mut self) -> io::Result<Self> {
        let dead = Arc::clone(&self.selection.dead);
        let (letters, end) = dead.dead_letters().read(self.from, usize::MAX)?;
        self.from = Some(end);
        self.is_over = letters.is_empty();
        for letter in &letters {
            if self.selection.has(letter) {
                self.add(self.selection.view(letter));
            }
        }
        let has_oldest = self.is_over || self.page.letters.len() == SHOWN_MAX;
        if self.selection.are_all() && !self.page.newest_first && has_oldest {
            self.page.count = dead.stats(&|_| false).depth;
            self.is_over = true;
        }
        if self.is_over {
            let channels = dead.channels().consuming();
            self.page.channels = channels.iter().map(ToString::to_string).collect();
            self.page.letters.extend(std::mem::take(&mut self.newest).into_values().rev());
        }
        Ok(self)
    }

    fn add(&mut self, letter: DetailedLetter) {
        self.page.count += 1;
        if !self.page.newest_first {
            if self.page.letters.len() < SHOWN_MAX {
                self.page.letters.push(letter);
            }
            return;
        }
        let key = letter.key();
        if self.before.is_some_and(|before| key >= before) {
            self.page.newer += 1;
            return;
        }
        self.newest.insert((key, self.page.count), letter);
        if self.newest.len() > SHOWN_MAX {
            self.newest.pop_first();
        }
    }
}

/// `GET /dead?topic=T&channel=C`: the oldest dead letters of a channel, or the newest.
pub(in crate::http) async fn show(State(node): State<Arc<Node>>, query: Query) -> Outcome {
    let mut listing = Listing::new(Selection::of(&node, &query).await?, &query)?;
    while !listing.is_over {
        listing = blocking(move || listing.step()).await?;
    }
    Ok(json(&listing.page))
}
