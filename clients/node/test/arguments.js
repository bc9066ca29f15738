// What needs no cluster. The behaviour is tested in tests/clients of the repository.
const assert = require('node:assert/strict')
const { Readable } = require('node:stream')
const { test } = require('node:test')
const { Publisher, Refused, Worker } = require('..')
const { Cluster, Gateway } = require('../lib/cluster')
const { publishCommand } = require('../lib/command')
const { Places } = require('../lib/places')

test('addresses', () => {
  const parts = (/** @type {string} */ address) => {
    const gateway = new Gateway(address)
    return [gateway.host, gateway.tcpPort, gateway.httpPort]
  }
  assert.deepEqual(parts('n1'), ['n1', 4155, 4156])
  assert.deepEqual(parts(' n1:5000'), ['n1', 5000, 5001])
  assert.deepEqual(parts('[::1]:5000:80'), ['::1', 5000, 80])
  for (const address of ['', '::1', 'n1:', 'n1:0', 'n1:65535', 'http://n1']) assert.throws(() => parts(address))
})

test('arguments override the environment', () => {
  process.env.GATEWAYS = 'n1,n2'
  assert.equal(new Cluster({}).gateways.length, 2)
  assert.equal(new Cluster({ gateways: ['n3'] }).gateways[0].host, 'n3')
  delete process.env.GATEWAYS
})

test('wrong arguments fail before a connection is opened', async () => {
  assert.throws(() => new Worker('topic', 'channel', () => {}, { concurrency: 0 }))
  assert.throws(() => new Worker('topic', 'two words', () => {}))
  assert.throws(() => new Worker('topic', 'channel', async function* () {}))
  await assert.rejects(new Publisher().publish('topic', ['one', 'two'], { id: 'both' }), Refused)
})

test('a body is sent as it was given, or refused', () => {
  const bytes = new TextEncoder().encode('"é"')
  const amidOthers = new DataView(new TextEncoder().encode('<"é">').buffer, 1, 4)
  const bodies = ['"é"', bytes, bytes.buffer, amidOthers, { toJSON: () => 'é' }]
  const commands = bodies.map((body) => publishCommand('t', body, {}))
  bytes.fill(0)
  for (const encode of commands) assert.equal(String(encode()), 'PUB t\n\0\0\0\x04"é"')

  const lost = [new Blob(['x']), new Map([[1, 2]]), Promise.resolve('x'), Readable.from('x'), { file: bytes.buffer }]
  for (const body of [...lost, { count: 1n }, () => 'x', '\ud800']) {
    assert.throws(() => publishCommand('t', body, {}), Refused)
  }
})

test('null is no id', () => {
  const encode = publishCommand('t', 'x', JSON.parse('{"id": null, "key": null, "delayMs": null}'))
  assert.equal(String(encode()), 'PUB t\n\0\0\0\x01x')
})

test('an aborted job gives up its turn', async () => {
  const places = new Places(1)
  const aborted = new AbortController()
  assert.ok(await places.take(new AbortController().signal))
  const second = places.take(aborted.signal)
  const third = places.take(new AbortController().signal)
  aborted.abort()
  places.release()
  assert.deepEqual([await second, await third], [false, true])
})
