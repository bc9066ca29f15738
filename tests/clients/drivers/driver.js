// Calls the Node package as the test says. README.md has the commands and the events.
const { createInterface } = require('node:readline')
const { Hopeless, Publisher, QueueFull, Refused, RetryAfter, Unavailable, Worker } = require('grapevine-client')

const settings = JSON.parse(process.argv[2])
/** @type {import('grapevine-client').ClusterOptions} */
const cluster = {
  gateways: settings.gateways,
  caFile: settings.ca_file,
  certFile: settings.cert_file,
  keyFile: settings.key_file,
  secret: settings.secret,
  allowUnencryptedSecret: settings.allow_unencrypted_secret,
  retryMs: settings.retry_time && settings.retry_time * 1000,
}
const publisher = Object.keys(settings).length ? new Publisher(cluster) : new Publisher()
/** @type {Record<string, (outcome: string) => void>} */
const outcomes = {}

/** @param {string} event @param {string} name */
function report(event, name, fields = {}) {
  console.log(JSON.stringify({ event, name, ...fields }))
}

/** @param {Buffer} body @param {import('grapevine-client').Job} job */
async function handleJob(body, job) {
  const name = body.toString()
  report('started', name, { id: job.id, attempt: job.attempt })
  job.signal.onabort = () => report('aborted', name)
  const outcome = await new Promise((resolve) => (outcomes[name] = resolve))
  job.signal.onabort = null
  if (outcome === 'hopeless') throw new Hopeless('no such user')
  if (outcome === 'later') throw new RetryAfter(600_000)
  if (outcome === 'failed') throw new Error('it has failed')
  if (outcome === 'mistake') JSON.parse('null').name
}

/** @param {any} command */
async function call({ call, topic, body, count = 1, delay = 0, key, id, concurrency, shutdown_time }) {
  switch (call) {
    case 'publish':
      await Promise.all(
        Array.from({ length: count }, () => publisher.publish(topic, body, { delayMs: delay * 1000, key, id })),
      )
      break
    case 'find': {
      const status = await publisher.find(topic, 'work', id)
      return { ...status, due: status.due ? status.due.getTime() / 1000 : 0 }
    }
    case 'cancel':
      return publisher.cancel(topic, 'work', id)
    case 'work_on_bodies':
      await new Worker(topic, 'work', async (body) => report('started', body.toString()), { concurrency: 1 }).run()
      break
    case 'work_blocking': {
      const block = (/** @type {Buffer} */ body) => {
        report('started', body.toString())
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, delay * 1000)
      }
      await new Worker(topic, 'work', block, { ...cluster, concurrency }).run()
      break
    }
    case 'work':
      await new Worker(topic, 'work', handleJob, { ...cluster, concurrency, shutdownMs: shutdown_time * 1000 }).run()
  }
  return 'ok'
}

/** @param {any} command */
async function answer(command) {
  try {
    report('returned', command.name, { value: await call(command) })
  } catch (error) {
    if (!(error instanceof Refused || error instanceof Unavailable)) throw error
    const value = error instanceof QueueFull ? 'queue_full' : error.name.toLowerCase()
    report('returned', command.name, { value, error: error.message })
  }
}

// It does not call `exit`, so the test sees whether the package leaves a timer or a socket behind.
async function main() {
  const calls = []
  for await (const line of createInterface({ input: process.stdin })) {
    const command = JSON.parse(line)
    if (command.call === 'end') outcomes[command.name](command.outcome)
    else calls.push(answer(command))
  }
  await Promise.all(calls)
  publisher.close()
}

main()
