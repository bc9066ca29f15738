// Passes each job to a mail service, with nsqjs.
const https = require('node:https')
const { setTimeout: sleep } = require('node:timers/promises')
const nsq = require('nsqjs')
const { connection, gateways, required, topic } = require('./settings')

const channel = 'send'
const mailUrl = required('MAIL_URL')

// The job would fail in the same way at every attempt.
class Hopeless extends Error {}

function jobId(body) {
  try {
    return JSON.parse(body).id.toString()
  } catch {
    throw new Hopeless('the job is not a JSON object with an id')
  }
}

async function sendMail(body) {
  // A job can come twice. The service recognises that by the key.
  const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': jobId(body) }
  const response = await fetch(mailUrl, { method: 'POST', headers, body, signal: AbortSignal.timeout(300_000) })
  const text = await response.text()
  if ([400, 422].includes(response.status)) throw new Hopeless(text)
  if (!response.ok) throw new Error(`HTTP ${response.status}`)
}

// `fetch` has no option for a CA.
function post(url) {
  const headers = { Authorization: `Bearer ${connection.authSecret}` }
  const options = { method: 'POST', headers, ca: connection.ca, signal: AbortSignal.timeout(20_000) }
  return new Promise((resolve, reject) => {
    const request = https.request(url, options, (response) => {
      response.resume()
      if (response.statusCode === 200) resolve()
      else reject(new Error(`HTTP ${response.statusCode}`))
    })
    request.on('error', reject)
    request.end()
  })
}

// Makes a dead letter of the job. NSQ's protocol has no command for that, so it uses HTTPS.
async function rejectJob(message, reason) {
  // A reason may have 1,024 bytes, and a character has up to four.
  const query = new URLSearchParams({ topic, channel, id: message.id, reason: reason.slice(0, 256) })
  for (const host of gateways) {
    try {
      return await post(`https://${host}:4156/message/reject?${query}`)
    } catch (error) {
      console.error(`${host}: ${error.message}`)
    }
  }
  throw new Error('no gateway has accepted the rejection')
}

async function work(message) {
  try {
    await sendMail(message.body)
    console.error(`${message.id} is done`)
  } catch (error) {
    if (!(error instanceof Hopeless)) throw error
    await rejectJob(message, error.message)
    console.error(`${message.id} is rejected: ${error.message}`)
  }
}

async function handle(message) {
  // This prevents a long job from timing out.
  const touching = setInterval(() => message.touch(), 5_000)
  try {
    await work(message)
    message.finish()
  } catch (error) {
    console.error(`${message.id} failed in attempt ${message.attempts}: ${error.message}`)
    // The channel's policy chooses the delay. nsqjs's backoff would pause all other jobs.
    message.requeue(0, false)
  } finally {
    clearInterval(touching)
  }
}

const running = new Set()
const reader = new nsq.Reader(topic, channel, {
  ...connection,
  lookupdHTTPAddresses: gateways.map((host) => `${host}:4156`),
  // By default, a worker that has lost its gateway waits for up to a minute.
  lookupdPollInterval: 5,
  maxInFlight: 12,
  messageTimeout: 20_000,
})
reader.on('message', (message) => {
  const job = handle(message).finally(() => running.delete(job))
  running.add(job)
})
// Without this listener, a lost connection would end the process.
reader.on('error', (error) => console.error(error.message))
reader.connect()

async function stop() {
  reader.pause()
  console.error('stopping')
  // Jobs may still be on their way, and nsqjs does not say when the last one has arrived.
  await sleep(500)
  await Promise.race([Promise.all(running), sleep(30_000)])
  // `close` discards the answers that nsqjs has not written yet.
  await sleep(500)
  reader.close()
  process.exit()
}

process.once('SIGTERM', stop)
process.once('SIGINT', stop)
