//! The cluster as gossip has it: members, and which member sees which.

use maud::{Html, html};

use super::frame::{Frame, Tab};
use super::list::Wanted;
use super::numbers::{number, numbers, table, text};
use super::troubles::About;
use crate::health::NodeState;
use crate::sums::{Cluster, Disagreement, MemberRow, MoveKind, PeerStatus};
use crate::words::{count, counted, lasted, listed};

/// Largest side of the picture, in pixels.
const SIDE_PX_MAX: usize = 640;
/// Largest side of one member's cell in it, in pixels.
const CELL_PX_MAX: usize = 26;
/// Most members with numbers beside the picture. More numbers would touch.
const NUMBERED_MAX: usize = 40;
/// The longest name that has room beside it, and the width of a character in pixels.
const NAME_CHARS_MAX: usize = 40;
const CHAR_PX: usize = 7;
/// Most pairs that are named below the picture; more are only counted.
const PAIRS_MAX: usize = 50;
/// Most topics that are named in one list; more are only counted.
const TOPICS_MAX: usize = 20;

/// The page of the cluster.
pub(super) fn cluster(frame: &Frame, found: &Cluster, wanted: &Wanted) -> String {
    let members = &found.members;
    let body = html! {
        @if members.is_empty() {
            h1 { "These servers do not use gossip" }
            p { "None of the servers reports a cluster. They are stock NSQ servers, which do not \
                gossip." }
        } @else {
            (verdict(frame, members))
            (frame.views_of_nodes("cluster"))
            (open_gossip(members))
            div class="views" {
                section {
                    h2 { "Who sees whom" }
                    (picture(members))
                    (key())
                }
                section {
                    h2 { (counted(members.len(), "member")) }
                    (member_table(frame, members, wanted))
                    (wanted.pager(members.len()))
                }
            }
            (pairs(members))
            (disagreements(&found.disagreements))
            (moves(frame, found))
        }
    };
    frame.page(Tab::Nodes, About::Nodes, "Cluster", &body)
}

/// Pairs of indexes: a member, and another that it does not see.
fn blind(members: &[MemberRow]) -> impl Iterator<Item = (usize, usize)> {
    members.iter().enumerate().flat_map(|(row, member)| {
        let sights = member.sights.iter().enumerate();
        let missing = sights.filter(|(_, sight)| **sight == PeerStatus::Missing);
        missing.map(move |(column, _)| (row, column))
    })
}

/// Whether all members that answer see this one as down.
fn is_gone(members: &[MemberRow], column: usize) -> bool {
    let mut views = members.iter().filter(|member| !member.sights.is_empty());
    members[column].sights.is_empty()
        && views.all(|member| member.sights.get(column) == Some(&PeerStatus::Gone))
}

/// Whether a member that gossip regards as down answers over HTTP.
fn is_cut_off(frame: &Frame, member: &MemberRow) -> bool {
    let node = frame.health.as_ref().and_then(|health| health.node(&member.name));
    node.is_some_and(|node| node.state == NodeState::CutOff)
}

fn verdict(frame: &Frame, members: &[MemberRow]) -> Html {
    let mut rows: Vec<usize> = blind(members).map(|(row, _)| row).collect();
    rows.dedup();
    let gone = Vec::from_iter((0..members.len()).filter(|column| is_gone(members, *column)));
    let cut = gone.iter().filter(|column| is_cut_off(frame, &members[**column])).count();
    html! {
        h1 {
            @if !rows.is_empty() {
                (count(rows.len())) " of " (counted(members.len(), "member"))
                " cannot see all others"
            } @else if !gone.is_empty() {
                (count(gone.len())) " of " (counted(members.len(), "member"))
                @if gone.len() == 1 { " is" } @else { " are" }
                @if cut == 0 { " down" }
                @else if cut == gone.len() { " partitioned" }
                @else { " down or partitioned" }
            } @else if members.len() == 1 { "The cluster has only one member" }
            @else { "All " (counted(members.len(), "member")) " see each other" }
        }
    }
}

/// Warns of members that other machines can gossip with without a key.
fn open_gossip(members: &[MemberRow]) -> Html {
    let open = members.iter().filter(|member| member.is_open).count();
    html! {
        @if open > 0 {
            p class="small" {
                "Gossip is not encrypted on " (count(open)) " of "
                (counted(members.len(), "member"))
                ": any machine that can reach a gossip port can join the cluster. "
                code { "grapevine key new" } " generates a key."
            }
        }
    }
}

/// Draws a row and a column for each member. One bar fills a row, and only cells that are not right
/// are drawn on it. So the picture of a big cluster stays small.
fn picture(members: &[MemberRow]) -> Html {
    let len = members.len();
    let cell = (SIDE_PX_MAX / len.max(1)).clamp(5, CELL_PX_MAX);
    let margin = if len <= NUMBERED_MAX { 24 } else { 0 };
    let longest = members.iter().map(|member| member.name.chars().count()).max().unwrap_or(0);
    let left = if margin > 0 { 2 * margin + longest.min(NAME_CHARS_MAX) * CHAR_PX } else { 0 };
    let width = cell * len + left;
    let height = cell * len + margin;
    let x = |index: usize| left + index * cell;
    let at = |index: usize| margin + index * cell;
    let class = |sight: PeerStatus| match sight {
        PeerStatus::Right => "right",
        PeerStatus::Behind => "behind",
        PeerStatus::Suspect => "suspect",
        PeerStatus::Missing => "missing",
        PeerStatus::Gone => "gone",
    };
    html! {
        div {
            svg class="matrix" width=(width) height=(height) role="img"
                viewBox=(format!("0 0 {width} {height}"))
                aria-label="Each row shows which members that member sees. The same information \
                    follows as text." {
                @for (row, member) in members.iter().enumerate() {
                    @if margin > 0 {
                        text x=(left - 6) y=(at(row) + cell / 2) class="row" {
                            (member.name) " (" (row + 1) ")"
                        }
                        text x=(x(row) + cell / 2) y=(margin - 8) class="column" { (row + 1) }
                    }
                    rect x=(left) y=(at(row)) width=(cell * len) height=(cell)
                        class=(if member.sights.is_empty() { "silent" } else { "right" }) {}
                    @for (column, cells, sight) in runs(&member.sights) {
                        rect x=(x(column)) y=(at(row)) width=(cell * cells) height=(cell)
                            class=(class(sight)) {}
                    }
                }
                @for line in 0..=len {
                    path class="grid" d=(format!("M{} {margin}V{height}M{left} {}H{width}", x(line),
                        at(line))) {}
                }
            }
        }
    }
}

/// The neighbouring cells of a row that are alike and not right: the first one, and their number.
fn runs(sights: &[PeerStatus]) -> Vec<(usize, usize, PeerStatus)> {
    let mut runs = Vec::new();
    let mut column = 0;
    for run in sights.chunk_by(PeerStatus::eq) {
        if run[0] != PeerStatus::Right {
            runs.push((column, run.len(), run[0]));
        }
        column += run.len();
    }
    runs
}

fn key() -> Html {
    let words = [
        ("right", "sees it, and knows its current topics"),
        ("behind", "has not received its latest update yet"),
        ("suspect", "suspects it, because it does not answer"),
        ("missing", "does not see it, though others do"),
        ("gone", "does not see it, and neither do the others"),
        ("silent", "did not answer the admin, or was not asked in a large cluster"),
    ];
    html! {
        ul class="key" { @for (class, text) in words { li { i class=(class) {} (text) } } }
    }
}

fn member_table(frame: &Frame, members: &[MemberRow], wanted: &Wanted) -> Html {
    let views = members.iter().filter(|member| !member.sights.is_empty()).count();
    let are_all_open = members.iter().all(|member| member.is_open);
    let numbered: Vec<(usize, &MemberRow)> = members.iter().enumerate().collect();
    let seen_by = |column: usize| {
        let sees = |member: &&MemberRow| {
            let sight = member.sights.get(column);
            sight.is_some_and(|sight| !matches!(sight, PeerStatus::Missing | PeerStatus::Gone))
        };
        members.iter().filter(sees).count()
    };
    let columns = [
        number("No."),
        text("Member"),
        text("Host"),
        number("Seen by").means("how many of the members that answered list it, including itself"),
        number("Last sync").means(
            "time since it last compared its full state with another member; a few seconds are \
             normal, and a growing value means that the member is partitioned",
        ),
        text("Version"),
    ];
    let row = |&(index, member): &(usize, &MemberRow)| {
        let seen = seen_by(index);
        let age = member.age.map(|age| lasted(age.as_secs()));
        html! { tr {
            td class="n" { (index + 1) }
            th scope="row" {
                @if member.is_node {
                    a href=(frame.link(&["nodes", &member.name])) { (member.name) }
                } @else {
                    (member.name)
                    // Of a member that has been down for long, not even the ports are known.
                    @if !member.version.is_empty() { " " span class="tag" { "no messages" } }
                }
                @if is_gone(members, index) {
                    " " span class="tag error" {
                        @if is_cut_off(frame, member) { "partitioned" } @else { "down" }
                    }
                }
                @if member.is_open && !are_all_open { " " span class="tag" { "no key" } }
                @if member.is_draining {
                    " " span class="tag paused" {
                        "draining" @if let Some(left) = member.left { ", " (count(left)) " left" }
                    }
                }
            }
            td { (member.hostname) }
            td class=(if seen < views { "n bad" } else { "n" }) { (seen) " of " (views) }
            td class="n" { @if let Some(age) = age { (age) " ago" } @else { "\u{2013}" } }
            td { (member.version) }
        } }
    };
    table(&columns, wanted.part(&numbered).iter().map(row))
}

/// A section with a list; empty without items.
fn listing(title: &str, items: Vec<Html>) -> Html {
    html! {
        @if !items.is_empty() {
            section { h2 { (title) } ul class="plain" { @for item in items { li { (item) } } } }
        }
    }
}

/// Names the pairs that do not see each other.
fn pairs(members: &[MemberRow]) -> Html {
    let name = |index: usize| &members[index].name;
    let pair = |(row, column)| html! { (name(row)) " does not see " (name(column)) };
    let more = blind(members).count().saturating_sub(PAIRS_MAX);
    let more = (more > 0).then(|| html! { "and " (count(more)) " more pairs" });
    listing("Who does not see whom", blind(members).take(PAIRS_MAX).map(pair).chain(more).collect())
}

/// Lists the topics that members have wrong about each other.
fn disagreements(found: &[Disagreement]) -> Html {
    let item = |Disagreement { member, about, unheard, outdated }: &Disagreement| {
        html! {
            (member) " has outdated information about " (about) ": "
            @if !unheard.is_empty() { "it does not know " b { (listed(unheard, TOPICS_MAX)) } }
            @if !unheard.is_empty() && !outdated.is_empty() { ", and " }
            @if !outdated.is_empty() { "it still lists " b { (listed(outdated, TOPICS_MAX)) } }
        }
    };
    listing("Disagreements about topics", found.iter().map(item).collect())
}

/// Lists the members that came or went recently.
fn moves(frame: &Frame, found: &Cluster) -> Html {
    let happened = |what: &MoveKind| match what {
        MoveKind::Up => "came up",
        MoveKind::Left => "left cleanly",
        MoveKind::Down | MoveKind::Other(_) => "went down",
    };
    let ago = |at: i64| lasted((found.at - at) / 1_000_000_000);
    let columns = [
        text("Member"),
        text("What happened"),
        number("When"),
        number("Ago"),
        number("Noticed by"),
    ];
    let rows = found.moves.iter().map(|one| {
        html! { tr data-row=(format!("{} {}", one.at, one.member)) {
            th scope="row" { (one.member) }
            @let class = if one.what == MoveKind::Down { "bad" } else { "" };
            td class=(class) { (happened(&one.what)) }
            (numbers([frame.clock.time(one.at), ago(one.at), count(one.noticed_by)]))
        } }
    });
    html! {
        @if !found.moves.is_empty() { section { h2 { "Recent changes" } (table(&columns, rows)) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sums::MoveRow;

    fn member(name: &str, sights: &[PeerStatus]) -> MemberRow {
        MemberRow { name: name.to_owned(), sights: sights.to_vec(), ..MemberRow::default() }
    }

    fn show(members: &[MemberRow]) -> String {
        let found = Cluster { members: members.to_vec(), ..Cluster::default() };
        cluster(&Frame::default(), &found, &Wanted::default())
    }

    #[test]
    fn it_says_who_is_behind_with_which_topics_and_who_came_and_went() {
        let topics = (0..25).map(|number| format!("t{number}")).collect();
        let behind = Disagreement {
            member: "a:1".to_owned(),
            about: "b:1".to_owned(),
            unheard: topics,
            outdated: vec!["<old>".to_owned()],
        };
        let moved = MoveRow {
            at: 1_000_000_000,
            member: "b:1".to_owned(),
            what: MoveKind::Down,
            noticed_by: 2,
        };
        let found = Cluster {
            at: 63_000_000_000,
            members: vec![member("a:1", &[PeerStatus::Right])],
            disagreements: vec![behind],
            moves: vec![moved],
        };
        let page = cluster(&Frame::default(), &found, &Wanted::default());
        assert!(page.contains("a:1 has outdated information about b:1"), "{page}");
        assert!(page.contains("t19 and 5 more") && page.contains("&lt;old&gt;"), "{page}");
        assert!(page.contains("went down") && page.contains("1 min 2 s"), "{page}");
    }

    #[test]
    fn members_that_are_open_to_all_are_named() {
        let mut members =
            [member("a:1", &[PeerStatus::Right; 2]), member("b:1", &[PeerStatus::Right; 2])];
        assert!(!show(&members).contains("key new"));
        members[1].is_open = true;
        let page = show(&members);
        assert!(page.contains(r#"not encrypted on 1 of 2 members"#), "{page}");
        assert_eq!(page.matches(r#"<span class="tag">no key</span>"#).count(), 1);
    }

    #[test]
    fn the_headline_says_what_is_wrong() {
        use PeerStatus::{Gone, Missing, Right};
        let whole = show(&[member("a", &[Right, Right]), member("b", &[Right, Right])]);
        assert!(whole.contains("All 2 members see each other"), "{whole}");
        let cut = show(&[member("a", &[Right, Missing]), member("b", &[Missing, Right])]);
        assert!(cut.contains("2 of 2 members cannot see all others"), "{cut}");
        assert!(cut.contains("<li>a does not see b</li>"), "{cut}");
        let down = show(&[member("a", &[Right, Gone]), member("b", &[])]);
        assert!(down.contains("1 of 2 members is down"), "{down}");
        assert!(show(&[]).contains("do not use gossip"));
    }

    #[test]
    fn a_big_cluster_is_a_small_page() {
        let members: Vec<_> = (0..300).map(|_| member("n", &[PeerStatus::Right; 300])).collect();
        assert!(show(&members).len() < 200_000);
    }
}
