// The lanes of messages: publishes, backlog and failovers. Only runs with brokers have them.
const Q = D.queues;
const amount = v => v >= 1e6 ? num(v / 1e6) + ' M' : v >= 1e4 ? num(v / 1e3) + ' k' : v >= 10 ? Math.round(v).toLocaleString('en') : '' + num(v);
const stepAt = t => clamp(Math.floor(t / 1000 / Q.step_s), 0, Q.backlog.length - 1);
const median = values => [...values].sort((a, b) => a - b)[values.length >> 1] ?? 0;
// After an outage all waiting publishes arrive at once. An axis up to that peak would flatten the rest of the run.
const PEAK_FACTOR = 3;
const FLOWS = Q && {
  publishes: {
    name: 'Publishes', note: 'messages per second', series: ['acknowledged', 'refused'], cutsPeaks: true,
    now: s => amount(Q.acknowledged[s]) + ' acknowledged' + (Q.refused[s] ? ', ' + amount(Q.refused[s]) + ' refused' : ''),
  },
  backlog: { name: 'Backlog', note: 'acknowledged and unfinished', series: ['backlog'], now: s => amount(Math.ceil(Q.backlog[s])) + ' messages' },
};

function flowPath(values, most, lane) {
  const left = t => num(clamp(x(t), L.left, L.left + L.inner)), bottom = lane.top + lane.height;
  const step = Q.step_s * 1000, first = stepAt(view.a), last = stepAt(view.b);
  let d = `M${left(first * step)} ${bottom}`;
  for (let s = first; s <= last; s++) d += `V${num(bottom - lane.height * Math.min(values[s] / most, 1))}H${left((s + 1) * step)}`;
  return d + `V${bottom}`;
}

function drawFlow(lane) {
  const flow = FLOWS[lane.key], bottom = lane.top + lane.height, label = L.left - (L.narrow ? 6 : 10);
  const values = flow.series.flatMap(name => Q[name]), peak = Math.max(...values);
  const most = roundUp(flow.cutsPeaks ? Math.min(peak, PEAK_FACTOR * median(values.filter(value => value > 0))) : peak);
  const note = peak > most ? `per second; peak ${amount(peak)}` : flow.note;
  let out = heading(lane.top - 10, flow.name, note, flow.series.length > 1 ? flow.series.map(name => [name, name]) : []);
  out += `<path class="rule" d="M${L.left} ${bottom}H${L.left + L.inner}"/><path class="rule faint" d="M${L.left} ${lane.top}H${L.left + L.inner}"/>`;
  out += `<text class="sub" x="${label}" y="${lane.top + 4}" text-anchor="end">${amount(most)}</text><text class="sub" x="${label}" y="${bottom}" text-anchor="end">0</text>`;
  for (const name of flow.series) if (Q[name].some(value => value > 0)) out += `<path class="flow ${name}" d="${flowPath(Q[name], most, lane)}"/>`;
  return out + (lane.key === 'publishes' ? drawLoadEnd(lane) : '');
}

// Without a word, the end of the load would look like an outage.
function drawLoadEnd(lane) {
  if (D.heal === null || !seen(D.heal, D.heal)) return '';
  const from = x(D.heal + Q.step_s * 1000) + 6;
  const text = ['the simulated load ends', 'load ends'].find(it => from + it.length * 6.4 < L.left + L.inner);
  return text ? `<text class="sub" x="${num(from)}" y="${lane.top + lane.height - 6}">${text}</text>` : '';
}

function drawTakeovers() {
  const y = L.takeoverTop + 8, count = Q.takeovers.filter(it => it.is_failover).length;
  const planned = Q.takeovers.length - count;
  const note = (count || 'none') + (planned ? `; ${planned} planned handover${planned > 1 ? 's' : ''}` : ' in this run');
  let out = heading(L.takeoverTop - 10, 'Failovers', note, [['failover', 'failover'], ['planned handover', 'handover']]);
  out += `<path class="rule" d="M${L.left} ${y}H${L.left + L.inner}"/>`;
  for (const it of Q.takeovers) {
    const t = it.at_s * 1000;
    if (!seen(t, t)) continue;
    const text = `${clock(t)}: node ${nameOf(it.node)} takes over from node ${nameOf(it.from)}`;
    out += `<path class="takeover ${it.is_failover ? 'failover' : 'handover'}" d="M${num(x(t))} ${y - 7}l6 7l-6 7l-6 -7z"><title>${esc(text)}</title></path>`;
  }
  return out;
}

const drawQueues = () => Q ? L.flows.map(drawFlow).join('') + drawTakeovers() : '';
