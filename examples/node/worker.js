// Passes each job to a mail service.
const { Hopeless, Worker } = require('grapevine-client')

const topic = process.env.TOPIC ?? 'emails'
const mailUrl = process.env.MAIL_URL ?? ''
if (!mailUrl) throw new Error('MAIL_URL is not set')

/** @param {Buffer} body */
function jobId(body) {
  try {
    return JSON.parse(body.toString()).id.toString()
  } catch {
    throw new Hopeless('the job is not a JSON object with an id')
  }
}

/** @param {Buffer} body */
async function sendMail(body) {
  // A job can come twice. The service recognises that by the key.
  const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': jobId(body) }
  const response = await fetch(mailUrl, { method: 'POST', headers, body, signal: AbortSignal.timeout(300_000) })
  const text = await response.text()
  if ([400, 422].includes(response.status)) throw new Hopeless(text)
  if (!response.ok) throw new Error(`HTTP ${response.status}`)
}

const worker = new Worker(topic, 'send', sendMail, { concurrency: 12 })
worker.run().then(() => process.exit())
