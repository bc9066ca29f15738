// A subscribed connection, with the jobs that came on it.
const wire = require('nsqjs/lib/wire')
const { TICK_MS, failAll } = require('./connection')

const TOUCH_INTERVAL_MS = 5_000
const SILENCE_MAX_MS = 12_000
// No job has this id, so a gateway answers its touch with an error.
const PROBE_ID = '0'.repeat(16)

// A job that has arrived, and has not ended.
class Delivery {
  isAborted = false
  /** It takes long to make, and most handlers do without. @type {AbortController | undefined} */
  #controller
  #link

  /** @param {Link} link @param {Buffer} content */
  constructor(link, content) {
    this.#link = link
    /** @type {string} */
    this.id = wire.unpackMessageId(content)
    /** @type {bigint} */
    this.timestamp = wire.unpackMessageTimestamp(content)
    /** @type {Buffer} */
    this.body = wire.unpackMessageBody(content)
    // nsqjs would read it with a sign.
    this.attempt = content.readUInt16BE(8)
  }

  get signal() {
    this.#controller ??= new AbortController()
    if (this.isAborted) this.#controller.abort()
    return this.#controller.signal
  }

  abort() {
    this.isAborted = true
    this.#controller?.abort()
  }

  finish() {
    const { connection, jobs } = this.#link
    if (jobs.size > 1) connection.sendSoon(wire.finish(this.id))
    else connection.send(wire.finish(this.id))
  }

  requeue(delayMs = 0) {
    this.#link.connection.send(wire.requeue(this.id, delayMs))
  }
}

class Link {
  /** @type {Set<Delivery>} */
  jobs = new Set()
  credit = 0
  openedAt = performance.now()
  isStopping = false
  #touchedAt = performance.now()

  /** @param {import('./connection').Connection} connection @param {(line: string) => void} log */
  constructor(connection, log) {
    this.connection = connection
    connection.onTick = () => this.#tick()
    connection.onLateAnswer = (text) => {
      if (text.includes(PROBE_ID)) return
      log(`${connection.gateway.name}: ${text}`)
      for (const job of this.jobs) if (text.includes(job.id)) job.abort()
    }
    connection.onClose = (error, unanswered) => {
      failAll(error, unanswered)
      if (this.jobs.size && !this.isStopping) log(`${connection.gateway.name}: ${error.message}`)
      for (const job of this.jobs) job.abort()
    }
  }

  /** @param {number} wanted */
  setCredit(wanted) {
    const credit = Math.min(Math.max(wanted, 0), this.connection.creditMax)
    if (credit === this.credit || this.isStopping) return
    this.credit = credit
    this.connection.send(wire.ready(credit))
  }

  touchIfDue() {
    const now = performance.now()
    if (now - this.#touchedAt < Math.min(TOUCH_INTERVAL_MS, this.connection.jobTimeoutMs / 4)) return
    this.#touchedAt = now
    const touches = [...this.jobs].filter((job) => !job.isAborted).map((job) => wire.touch(job.id))
    if (touches.length) this.connection.send(Buffer.concat(touches))
  }

  // Ends the deliveries, and tells the cluster that what follows is no crash.
  stop() {
    if (!this.isStopping) this.connection.send(wire.close())
    this.isStopping = true
  }

  close() {
    this.stop()
    return this.connection.end()
  }

  #tick() {
    this.touchIfDue()
    const { silentMs } = this.connection
    // Heartbeats are too rare to tell whether a gateway hangs.
    if (Math.floor((silentMs - SILENCE_MAX_MS / 2) / TICK_MS) === 0) this.connection.send(wire.touch(PROBE_ID))
    if (silentMs > SILENCE_MAX_MS) this.connection.close(new Error('the gateway has stopped answering'))
  }
}

exports.Delivery = Delivery
exports.Link = Link
