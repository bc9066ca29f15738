//! Error codes in words.

const NAMES: &str = "A name has 1 to 64 letters, digits, dots, dashes and underscores, and may end \
                     in #ephemeral.";
const UNCHANGED: &str = "Nothing was changed.";
const DELETED: &str = "It may have been deleted meanwhile.";

/// Each code with its meaning for a person, and advice.
const ADVICE: &[(&str, &str, &str)] = &[
    (
        "FORBIDDEN",
        "You may not change anything",
        "That needs the role admin, or a name in -admin-user. Log in as another user.",
    ),
    (
        "CROSS_SITE_REQUEST",
        "Another site has sent this",
        "Nothing was changed. If you have pressed a button of these pages, the proxy in front of \
         them must pass on the header Host, or send X-Forwarded-Host.",
    ),
    ("INVALID_TOPIC", "That is not a valid name for a topic", NAMES),
    ("INVALID_CHANNEL", "That is not a valid name for a channel", NAMES),
    (
        "INVALID_PLACE",
        "That is neither a time nor the id of a message",
        "Write how long ago (90m, 2d), yesterday, a time (2026-01-15 08:00), oldest, newest, or \
         the id of a message.",
    ),
    ("INVALID_ARG_ID", "That is not the id of a message", "An id has 16 hexadecimal digits."),
    ("INVALID_ARG_N", "That is not a valid number of copies", UNCHANGED),
    ("INVALID_BODY", "That is too much for a form", "The command line takes more."),
    ("MESSAGE_NOT_FOUND", "No node has a message with this id", UNCHANGED),
    ("TIME_IS_IN_THE_FUTURE", "That time is still to come", "Z at its end means UTC."),
    ("TOPIC_HAS_COPIES", "A topic with copies cannot go back", "Upgrade its nodes first."),
    ("EPHEMERAL_HAS_NO_PAST", "An ephemeral channel cannot go back", UNCHANGED),
    ("TOPIC_IS_EPHEMERAL", "An ephemeral topic has no copies", UNCHANGED),
    ("MESSAGES_FORBIDDEN", "You may not read messages", "That needs the right to change things."),
    ("MSG_EMPTY", "The message is empty", "Nothing was published."),
    (
        "MESSAGE_IS_A_REPEAT",
        "The message is a repeat, and was not stored",
        "The topic has the policy once, and has had a message with this id.",
    ),
    ("MSG_TOO_BIG", "The message is too long", "-max-msg-size of the nodes sets the limit."),
    ("NONE_TICKED", "No dead letter is ticked", UNCHANGED),
    ("NO_DEAD_LETTERS", "This channel has no dead letters", UNCHANGED),
    (
        "DEAD_LETTERS_HAVE_CONSUMERS",
        "Consumers take these dead letters",
        "Their topic has a durable channel. Delete that channel to handle the letters here.",
    ),
    ("EPHEMERAL_HAS_NO_DEAD_LETTERS", "An ephemeral channel has no dead letters", UNCHANGED),
    ("REPEATED_ARG", "The form has two values for one field", UNCHANGED),
    ("NODE_IS_ALIVE", "That node is up", "Only a node that is down can be forgotten."),
    ("TOPIC_NOT_FOUND", "There is no such topic", DELETED),
    ("CHANNEL_NOT_FOUND", "There is no such channel", DELETED),
    ("NODE_NOT_FOUND", "There is no such node", "It has left, or it was forgotten."),
    ("NO_PAGE", "There is no such page", "Check the address, or search for what you need."),
    ("NOT_FOUND", "These nodes cannot do that", "A stock nsqd lacks copies, policies and drains."),
];

/// The meaning of an error code for a person, and advice. An unknown code stands for itself.
pub(super) fn advice_on(code: &str) -> (&str, &'static str) {
    let found = ADVICE.iter().find(|(known, ..)| *known == code);
    found.map_or((code, UNCHANGED), |(_, what, advice)| (what, advice))
}
