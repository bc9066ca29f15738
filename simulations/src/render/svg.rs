//! Draws a run as one picture for reports: faults, processes and the heat map.

use maud::{Html, html};

use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::render::heat::Column;
use crate::render::partitions::LANES_MAX;
use crate::render::recording::Recording;
use crate::render::scene::Scene;
use crate::render::{describe, story};

/// Width of the picture in pixels.
const WIDTH: f64 = 1_100.0;
/// Left and right margin of the time axis.
const LEFT: f64 = 84.0;
const RIGHT: f64 = 16.0;
/// Maximum number of rows in the heat map. More would be too thin to see.
const HEAT_ROWS_MAX: usize = 264;
/// Maximum number of characters in a line of the headline.
const HEADLINE_CHARS: usize = 104;
/// Height of a row of faults.
const FAULT: f64 = 20.0;

const STYLE: &str = "
text{font:12px Inter,'Segoe UI',system-ui,sans-serif;fill:#16202a}.h{font-size:17px;font-weight:600}
.s{font-size:11.5px;fill:#5a6875}.b{font-weight:600}
.w{fill:#fff;font-weight:600;font-size:11.5px}.d{fill:#2b1d00}
.r{text-anchor:end}.m{text-anchor:middle}.x{fill:url(#x)}
.o3{opacity:.3}.o4{opacity:.4}.o5{opacity:.5}.o6{opacity:.6}.o7{opacity:.7}.o8{opacity:.8}
.o9{opacity:.9}
.k0{fill:#3d86c6}.k1{fill:#c2cad2}.k2{fill:#6c7783}.k3{fill:#e9a21b}.k4{fill:#1d7a5f}
.k5{fill:#8b3f8f}.k6{fill:#d2667c}.k7{fill:#7a5c3e}
.cut{fill:#d33f49;stroke:#d33f49}.link{fill:#b7791f;stroke:#b7791f}
.crash{fill:#1f2933;stroke:#1f2933}
.pause{fill:#64748b;stroke:#64748b}.move{fill:#0f8b8d;stroke:#0f8b8d}
.machine{fill:#8a5a44;stroke:#8a5a44}.other{fill:#7b8794;stroke:#7b8794}
.f{stroke:none}.band{stroke:none;fill-opacity:.09}.miss{fill:#542788}.ghost{fill:#e66101}";

/// Height and content of a part. Parts are placed below each other.
type Part = (f64, Html);

/// Selects a plane of the heat map.
type Plane = fn(&Column) -> &Vec<u16>;

/// The space-time diagram and the heat map, as one picture. Clusters of more than 60 nodes get only
/// the heat map.
pub fn svg(recording: &Recording, plan: &Plan, outcome: &Outcome) -> String {
    let plan = &crate::render::describe::with_names(plan);
    let scene = Scene::new(recording, plan, outcome);
    let time = Time { end: (recording.end as f64 / 1e6).max(1.0) };
    let mut parts = vec![headline(recording, plan, outcome), time.faults(&scene), time.marks()];
    if recording.nodes <= LANES_MAX {
        parts.push(time.lanes(&scene, plan, &recording.order()));
    }
    parts.push(time.heat(recording));
    let top_of = |part: usize| parts[..part].iter().map(|(height, _)| height).sum::<f64>();
    let height = top_of(parts.len()) + 16.0;
    let picture = html! {
        svg xmlns="http://www.w3.org/2000/svg" width=(WIDTH) height=(height)
            viewBox=(format!("0 0 {WIDTH} {height}")) role="img" {
            title { (plan.name) }
            style { (Html::from_already_escaped_const(STYLE)) }
            defs {
                pattern id="x" width="6" height="6" patternUnits="userSpaceOnUse"
                    patternTransform="rotate(45)" {
                    path d="M0 0V6" stroke="#d33f49" stroke-width="2" opacity=".7" {}
                }
            }
            rect width="100%" height="100%" fill="#fff" {}
            @for (at, (_, part)) in parts.iter().enumerate() {
                g transform=(format!("translate(0 {:.1})", top_of(at))) { (part) }
            }
        }
    };
    picture.into_string() + "\n"
}

fn headline(recording: &Recording, plan: &Plan, outcome: &Outcome) -> Part {
    let lines = wrapped(&story::headline(recording, plan, outcome));
    let below = 30.0 + 23.0 * lines.len() as f64;
    let length = describe::time(recording.end);
    let facts = format!("{}, seed {:#x}, {} nodes, {length}", plan.name, plan.seed, plan.nodes);
    let markup = html! {
        @for (line, text) in lines.iter().enumerate() {
            (label("h", LEFT, 30.0 + 23.0 * line as f64, text))
        }
        (label("s", LEFT, below, &facts))
    };
    (below + 20.0, markup)
}

/// The end of a node's name, as far as it fits left of its lane.
fn lane_label(plan: &Plan, node: usize) -> String {
    const CHARS_MAX: usize = 10;
    let name = &plan.names[node];
    match name.chars().count().saturating_sub(CHARS_MAX) {
        0 => name.clone(),
        extra => format!("\u{2026}{}", String::from_iter(name.chars().skip(extra + 1))),
    }
}

/// Text at a position. The class decides its alignment.
fn label(class: &str, x: f64, y: f64, text: &str) -> Html {
    html! { text class=(class) x=(format!("{x:.1}")) y=(format!("{y:.1}")) { (text) } }
}

/// The time axis.
struct Time {
    /// Length of the run in ms.
    end: f64,
}

impl Time {
    fn x(&self, ms: f64) -> f64 {
        LEFT + ms / self.end * (WIDTH - LEFT - RIGHT)
    }

    /// A bar between two times.
    fn bar(&self, class: &str, from: f64, to: f64, y: f64, height: f64) -> Html {
        let x = self.x(from);
        let width = (self.x(to) - self.x(from)).max(1.0);
        html! {
            rect class=(class) x=(format!("{x:.1}")) y=(format!("{y:.1}"))
                width=(format!("{width:.1}")) height=(format!("{height:.1}")) {}
        }
    }

    /// The rows of faults. The name of a cause is after its last fault, or before it.
    fn faults(&self, scene: &Scene) -> Part {
        let markup = html! {
            @for fault in &scene.faults {
                @let from = fault.a as f64;
                @let to = fault.b as f64;
                @let y = fault.row as f64 * FAULT;
                (self.bar(&format!("f {}", fault.c), from, to, y, 16.0))
                @let name = match fault.times {
                    1 => fault.label.clone(),
                    times => format!("{} \u{d7} {times}", fault.label),
                };
                @if fault.names && self.x(to) > WIDTH * 0.8 {
                    (label("s r", self.x(from) - 5.0, y + 12.0, &name))
                } @else if fault.names { (label("s", self.x(to) + 5.0, y + 12.0, &name)) }
            }
        };
        let rows = scene.faults.iter().map(|fault| fault.row + 1).max().unwrap_or(0);
        (rows as f64 * FAULT + 6.0, markup)
    }

    /// Labels of the time axis, at round times.
    fn marks(&self) -> Part {
        let steps = [100.0, 500.0, 1e3, 2e3, 5e3, 1e4, 2e4, 3e4, 6e4, 12e4, 3e5, 6e5, 36e5];
        let step = steps.into_iter().find(|step| self.end / step <= 12.0).unwrap_or(36e5);
        let marks = (0..=(self.end / step) as usize).map(|mark| mark as f64 * step);
        let markup = html! {
            @for mark in marks {
                (label("s m", self.x(mark), 10.0, &describe::time((mark * 1e6) as u64)))
            }
        };
        (18.0, markup)
    }

    fn lanes(&self, scene: &Scene, plan: &Plan, order: &[usize]) -> Part {
        let (pitch, bar) = if order.len() <= 12 { (36.0, 14.0) } else { (16.0, 8.0) };
        let middle = |row: usize| pitch * (row as f64 + 0.5);
        let below = pitch * order.len() as f64 + 14.0;
        let markup = html! {
            @for fault in &scene.faults {
                @let from = fault.a as f64;
                @let to = fault.b as f64;
                @for (row, node) in order.iter().enumerate() {
                    @if fault.nodes.is_empty() || fault.nodes.contains(node) {
                        @let top = pitch * row as f64;
                        (self.bar(&format!("band {}", fault.c), from, to, top, pitch))
                    }
                    @if fault.gaps.get(row).is_some_and(|gap| *gap > 0) {
                        @let top = middle(row) + bar / 2.0 + 1.0;
                        (self.bar("x", from, to, top, pitch - bar - 2.0))
                    }
                }
            }
            @for (row, node) in order.iter().enumerate() {
                (label("b r", LEFT - 10.0, middle(row) + 4.0, &lane_label(plan, *node)))
                (self.process(scene, *node, middle(row) - bar / 2.0, bar))
            }
            (label("s", LEFT, below, "Blue: the node lists all running nodes. Other colours: it \
                lists the nodes in the label. Grey: its list is changing. Hatched: a partition."))
        };
        (below + 34.0, markup)
    }

    /// Bars for a node's view over time.
    fn process(&self, scene: &Scene, node: usize, y: f64, height: f64) -> Html {
        let states: Vec<(f64, i64)> =
            scene.states[node].as_chunks::<2>().0.iter().map(|it| (it[0] as f64, it[1])).collect();
        let until = |at: usize| states.get(at + 1).map_or(self.end, |(next, _)| *next);
        html! {
            @for (at, &(from, code)) in states.iter().enumerate().filter(|(_, it)| it.1 >= 0) {
                (self.bar(&format!("k{code}"), from, until(at), y, height))
                @let view = usize::try_from(code - 3).ok().and_then(|view| scene.views.get(view));
                @if let Some(view) = view {
                    @let text = format!("lists {}", view.text);
                    @let room = text.chars().count() as f64 * 6.6 + 12.0;
                    @if height > 10.0 && self.x(until(at)) - self.x(from) > room {
                        @let class = if code == 3 { "w d" } else { "w" };
                        (label(class, self.x(from) + 6.0, y + 11.0, &text))
                    }
                }
            }
        }
    }

    fn heat(&self, recording: &Recording) -> Part {
        let order = recording.order();
        let rows = order.len().min(HEAT_ROWS_MAX);
        let height = if order.len() <= 24 { 12.0 } else { (260.0 / rows as f64).max(1.0) };
        let columns = &recording.heat.columns;
        let planes: [(&str, Plane, f64); 2] =
            [("miss", |column| &column.missing, 0.0), ("ghost", |column| &column.phantom, 0.5)];
        let plane = |(class, pick, shift): (&str, Plane, f64)| {
            let most = columns.iter().flat_map(pick).copied().max().unwrap_or(0).max(1);
            let row = |row: usize| {
                let shared = row * order.len() / rows..((row + 1) * order.len() / rows);
                let worst = |column: &Column| {
                    shared.clone().map(|at| pick(column)[order[at]]).max().unwrap_or(0)
                };
                let values: Vec<u8> =
                    columns.iter().map(|column| depth(worst(column), f64::from(most))).collect();
                let y = 10.0 + height * (row as f64 + shift);
                self.heat_row(recording, class, &values, y, (height - 0.5) * (1.0 - shift))
            };
            html! { @for at in 0..rows { (row(at)) } }
        };
        let markup = html! {
            (label("b", LEFT, 0.0, "Lookup errors of each node: missing producers (violet), and \
                listed producers that are gone (orange)"))
            @for it in planes { (plane(it)) }
            @if order.len() <= 24 {
                @for (row, node) in order.iter().enumerate() {
                    @let y = 14.0 + height * (row as f64 + 0.5);
                    (label("s r", LEFT - 10.0, y, &node.to_string()))
                }
            }
        };
        (10.0 + height * rows as f64, markup)
    }

    fn heat_row(
        &self,
        recording: &Recording,
        class: &str,
        values: &[u8],
        y: f64,
        height: f64,
    ) -> Html {
        let width = recording.heat.width as f64 / 1e6;
        let columns: Vec<(usize, u8)> = values.iter().copied().enumerate().collect();
        html! {
            @for same in columns.chunk_by(|one, next| one.1 == next.1).filter(|it| it[0].1 > 0) {
                @let from = same[0].0 as f64 * width;
                @let to = (from + same.len() as f64 * width).min(self.end);
                (self.bar(&format!("{class} o{}", same[0].1), from, to, y, height))
            }
        }
    }
}

/// Opacity in tenths: 0 for 0, otherwise from 3 to 10 on a logarithmic scale.
fn depth(value: u16, most: f64) -> u8 {
    if value == 0 {
        return 0;
    }
    (3.0 + 7.0 * libm::log1p(f64::from(value)) / libm::log1p(most)).min(10.0) as u8
}

/// Breaks a headline into lines.
fn wrapped(text: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let last = lines.len() - 1;
        if lines[last].is_empty() {
            lines[last].push_str(word);
        } else if lines[last].chars().count() + word.chars().count() < HEADLINE_CHARS {
            lines[last].push(' ');
            lines[last].push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}
