//! The heat map and the curves of gossip, as run lengths.

use serde::Serialize;

use super::runs;
use crate::render::heat::Column;
use crate::render::recording::Recording;

/// Each plane has, for each node, pairs of value and run length.
#[derive(Debug, Serialize)]
pub(super) struct HeatPlanes {
    dt: f64,
    cols: usize,
    phantom: Vec<Vec<u32>>,
    missing: Vec<Vec<u32>>,
    members: Vec<Vec<u32>>,
    /// In thousandths.
    agreement: Vec<u32>,
    /// Per node and second.
    bytes: Vec<u32>,
}

/// With more nodes, numbers keep only their first two bits. Single cells are then too small to
/// read, and run lengths get longer.
const EXACT_NODES_MAX: usize = 60;

pub(super) fn heat(recording: &Recording) -> HeatPlanes {
    let heat = &recording.heat;
    let rough = |value: u16| {
        let value = u32::from(value);
        if recording.nodes <= EXACT_NODES_MAX || value < 4 {
            return value;
        }
        let shift = 30 - value.leading_zeros();
        (value >> shift) << shift
    };
    let plane = |pick: fn(&Column) -> &Vec<u16>| -> Vec<Vec<u32>> {
        (0..recording.nodes)
            .map(|node| {
                let value = |column| pick(column).get(node).copied().unwrap_or(0);
                runs(heat.columns.iter().map(|column| rough(value(column))))
            })
            .collect()
    };
    let seconds = heat.width as f64 / 1e9;
    HeatPlanes {
        dt: heat.width as f64 / 1e6,
        cols: heat.columns.len(),
        phantom: plane(|column| &column.phantom),
        missing: plane(|column| &column.missing),
        members: if recording.nodes <= crate::render::views::DETAIL_NODES_MAX {
            plane(|column| &column.members)
        } else {
            spread(recording)
        },
        agreement: heat.columns.iter().map(|it| (it.agreement * 1e3).floor() as u32).collect(),
        bytes: heat
            .columns
            .iter()
            .map(|column| (column.bytes as f64 / recording.nodes as f64 / seconds).round() as u32)
            .collect(),
    }
}

/// Lowest, median and highest number of members in any view.
fn spread(recording: &Recording) -> Vec<Vec<u32>> {
    let of_column = |column: &Column| {
        let mut seen: Vec<u16> = column.members.iter().copied().filter(|seen| *seen > 0).collect();
        seen.sort_unstable();
        let at = |index: usize| u32::from(seen.get(index).copied().unwrap_or(0));
        [at(0), at(seen.len() / 2), at(seen.len().saturating_sub(1))]
    };
    let columns: Vec<[u32; 3]> = recording.heat.columns.iter().map(of_column).collect();
    (0..3).map(|line| runs(columns.iter().map(|column| column[line]))).collect()
}
