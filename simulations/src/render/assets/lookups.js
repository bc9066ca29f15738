// One topic at the cursor: each node's answer to /lookup beside the producers that exist.

// A producer is one number. The stock nsqds that register at a node come after all nodes.
const hostOf = producer => producer % D.n;
const followed = () => D.lookups[$('topic').selectedIndex];

function answersAt(t) {
  const answers = Array.from({ length: D.n }, () => new Set());
  for (const [us, node, host, foreign] of followed().toggles) {
    if (us > t * 1000) break;
    const producer = foreign * D.n + host;
    if (answers[node].has(producer)) answers[node].delete(producer); else answers[node].add(producer);
  }
  return answers.map(answer => [...answer].sort((a, b) => a - b));
}

function producerList(producers) {
  const name = producer => (producer < D.n ? '' : `nsqd ${Math.floor(producer / D.n)} at `) + esc(nameOf(hostOf(producer)));
  return producers.map(name).join(', ');
}

function answerCells(node, answer, truth, t) {
  const life = lifeAt(node, t);
  if (!life || life.k === 0 || life.k === 2) return '<td colspan="4">not running</td>';
  if (life.k === 3) return '<td colspan="4">paused</td>';
  const far = new Set(unreachable(node, t).flatMap(inRuns));
  const mark = producer => lifeAt(hostOf(producer), t)?.k === 3 ? ' (paused)' : far.has(hostOf(producer)) ? ' (cut off)' : '';
  const marked = producers => producers.map(producer => producerList([producer]) + mark(producer)).join(', ');
  const channels = followed().channels.findLast(([us, at]) => at === node && us <= t * 1000)?.[2] ?? '';
  const absent = truth.filter(producer => !answer.includes(producer));
  const gone = answer.filter(producer => !truth.includes(producer));
  return `<td>${marked(answer) || 'none'}</td><td>${esc(channels)}</td><td class="bad">${marked(absent)}</td><td class="bad">${producerList(gone)}</td>`;
}

function drawLookups() {
  if (!$('topic')) return;
  const answers = answersAt(cursor);
  // A node is never wrong about its own producers.
  const truth = answers.flatMap((answer, node) => answer.filter(producer => hostOf(producer) === node));
  $('truth').innerHTML = `Its actual producers at ${clock(cursor, 3)}: <b>${producerList(truth) || 'none'}</b>`;
  // In a large cluster, nodes with the same answer share a row.
  const rows = new Map();
  for (const node of D.order) {
    const cells = answerCells(node, answers[node], truth, cursor), key = D.n > 12 ? cells : node;
    if (!rows.has(key)) rows.set(key, { nodes: [], cells });
    rows.get(key).nodes.push(node);
  }
  $('answers').innerHTML = [...rows.values()].map(({ nodes, cells }) => `<tr><td>${runText(nodes)}</td>${cells}</tr>`).join('');
}
$('topic')?.addEventListener('change', drawLookups);
