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
        "The request came from another site",
        "Nothing was changed. If you pressed a button in this admin, the proxy in front of it must \
         forward the Host header, or send X-Forwarded-Host.",
    ),
    ("INVALID_TOPIC", "That is not a valid name for a topic", NAMES),
    ("INVALID_CHANNEL", "That is not a valid name for a channel", NAMES),
    (
        "INVALID_PLACE",
        "That is neither a time nor the id of a message",
        "Enter how long ago (90m, 2d), yesterday, a time (2026-01-15 08:00), oldest, newest, or \
         the id of a message.",
    ),
    ("INVALID_ARG_ID", "That is not the id of a message", "An id has 16 hexadecimal digits."),
    ("INVALID_ARG_N", "That is not a valid number of replicas", UNCHANGED),
    ("INVALID_BODY", "The form is too large", "Use the command line for larger input."),
    ("MESSAGE_NOT_FOUND", "No node has a message with this id", UNCHANGED),
    ("TIME_IS_IN_THE_FUTURE", "That time is in the future", "Add Z to a time for UTC."),
    ("EPHEMERAL_HAS_NO_PAST", "An ephemeral channel cannot be replayed", UNCHANGED),
    ("TOPIC_IS_EPHEMERAL", "An ephemeral topic has no replicas", UNCHANGED),
    ("MESSAGES_FORBIDDEN", "You may not read messages", "That needs permission to make changes."),
    ("MSG_EMPTY", "The message is empty", "Nothing was published."),
    (
        "MESSAGE_IS_A_REPEAT",
        "The message is a duplicate, and was not stored",
        "The topic has the policy once, and has already received a message with this id.",
    ),
    ("MSG_TOO_BIG", "The message is too long", "-max-msg-size of the nodes sets the limit."),
    ("NONE_TICKED", "No dead letter is selected", UNCHANGED),
    ("NO_DEAD_LETTERS", "This channel has no dead letters", UNCHANGED),
    (
        "DEAD_LETTERS_HAVE_CONSUMERS",
        "These dead letters have consumers",
        "A durable channel of the dead-letter topic has got them. Deleting that channel drops \
         them, and lets you manage later ones here.",
    ),
    ("EPHEMERAL_HAS_NO_DEAD_LETTERS", "An ephemeral channel has no dead letters", UNCHANGED),
    ("REPEATED_ARG", "The form has two values for one field", UNCHANGED),
    ("NODE_IS_ALIVE", "That node is up", "Only a node that is down can be forgotten."),
    (
        "NODE_IS_PARTITIONED",
        "That node is running, but is cut off by a network partition",
        "Repair the network. The nodes then reconnect by themselves.",
    ),
    ("TOPIC_NOT_FOUND", "There is no such topic", DELETED),
    ("CHANNEL_NOT_FOUND", "There is no such channel", DELETED),
    ("NODE_NOT_FOUND", "There is no such node", "It has left, or it was forgotten."),
    ("NO_PAGE", "There is no such page", "Check the address, or search for what you need."),
    (
        "NOT_FOUND",
        "These nodes cannot do that",
        "Stock nsqd does not support replicas, policies or draining.",
    ),
];

/// The meaning of an error code for a person, and advice. An unknown code stands for itself.
pub(super) fn advice_on(code: &str) -> (&str, &'static str) {
    let found = ADVICE.iter().find(|(known, ..)| *known == code);
    found.map_or((code, UNCHANGED), |(_, what, advice)| (what, advice))
}
