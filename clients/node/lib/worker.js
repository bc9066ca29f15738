// Runs jobs.
const { once } = require('node:events')
const { setTimeout: sleep } = require('node:timers/promises')
const { Cluster, isName } = require('./cluster')
const { Hopeless, RetryAfter, textOf } = require('./errors')
const { HttpApi, Request } = require('./http-api')
const { Places } = require('./places')
const { CHECK_INTERVAL_MS, Subscription } = require('./subscription')

const TOUCH_INTERVAL_MS = 5_000
const REJECT_MS = 15_000
// For handlers to return after their jobs were aborted at a shutdown.
const ABORT_MS = 1_000

/** @typedef {import('./subscription').Delivery} Delivery */

class Worker {
  /**
   * @param {string} topic
   * @param {string} channel
   * @param {import('../types').Handler} handler
   * @param {import('../types').WorkerOptions} options
   */
  constructor(topic, channel, handler, options = {}) {
    this.topic = topic
    this.channel = channel
    this.handler = handler
    this.concurrency = options.concurrency ?? 1
    this.shutdownMs = options.shutdownMs ?? 30_000
    this.cluster = new Cluster(options)
    if (!isName(topic) || !isName(channel)) throw new Error(`"${topic}" or "${channel}" is not a valid name`)
    if (!Number.isInteger(this.concurrency) || this.concurrency < 1) throw new Error('concurrency must be at least 1')
  }

  async run() {
    const controller = new AbortController()
    const stop = () => controller.abort()
    process.once('SIGTERM', stop).once('SIGINT', stop)
    try {
      await this.runUntil(controller.signal)
    } finally {
      process.off('SIGTERM', stop).off('SIGINT', stop)
    }
  }

  /** @param {AbortSignal} stopping */
  async runUntil(stopping) {
    if (!stopping.aborted) await new Run(this).until(stopping)
  }
}

class Run {
  /** @type {Set<Delivery>} */
  running = new Set()

  /** @param {Worker} worker */
  constructor(worker) {
    this.worker = worker
    this.log = worker.cluster.log
    this.http = new HttpApi(worker.cluster)
    this.places = new Places(worker.concurrency)
    /** @type {Subscription} */
    this.subscription = new Subscription(worker.cluster, worker, (job) => this.handle(job))
  }

  /** @param {AbortSignal} stopping */
  async until(stopping) {
    await Promise.race([this.subscription.maintain(), once(stopping, 'abort')])
    this.subscription.stop()
    this.log('stopping')
    for (const job of this.subscription.jobs) {
      if (!this.running.has(job)) job.controller.abort()
    }
    const late = await this.waitForJobs(this.worker.shutdownMs)
    if (late.length) this.log('some jobs are still running')
    for (const job of late) job.controller.abort()
    for (const job of await this.waitForJobs(ABORT_MS)) job.message.requeue(0, false)
    await this.subscription.close()
  }

  /** Resolves to those that remain. @param {number} limitMs */
  async waitForJobs(limitMs) {
    const deadline = performance.now() + limitMs
    while (this.subscription.jobs.length && performance.now() < deadline) await sleep(CHECK_INTERVAL_MS)
    return this.subscription.jobs
  }

  /** @param {Delivery} job */
  async handle(job) {
    const { message } = job
    const { signal } = job.controller
    const touching = setInterval(() => message.touch(), TOUCH_INTERVAL_MS)
    signal.addEventListener('abort', () => clearInterval(touching))
    const hasPlace = await this.places.take(signal)
    if (hasPlace && !signal.aborted) {
      this.running.add(job)
      await this.workAndAnswer(job)
      this.running.delete(job)
    } else {
      message.requeue(0, false)
    }
    clearInterval(touching)
    if (hasPlace) this.places.release()
  }

  /** @param {Delivery} job */
  async workAndAnswer({ message, controller }) {
    try {
      await this.work(message, controller.signal)
      // A rejected job too keeps its credit until it is finished.
      message.finish()
    } catch (error) {
      const isDeferred = error instanceof RetryAfter
      const outcome = isDeferred ? 'is deferred' : 'failed'
      this.log(`${message.id} ${outcome} in attempt ${message.attempts}: ${textOf(error)}`)
      // With 0, the channel's policy chooses the delay.
      message.requeue(isDeferred ? Math.max(Math.ceil(error.delayMs), 0) : 0, false)
    }
  }

  /** @param {any} message @param {AbortSignal} signal */
  async work(message, signal) {
    const { body, id, attempts } = message
    try {
      await this.worker.handler(body, { body, id, attempt: attempts, signal })
    } catch (error) {
      if (!(error instanceof Hopeless)) throw error
      await this.reject(message, error.message)
      this.log(`${id} is rejected: ${error.message}`)
      return
    }
    // The handler may have returned early.
    if (signal.aborted) throw new Error('it was aborted')
    this.log(`${id} is done`)
  }

  /** @param {any} message @param {string} reason */
  async reject(message, reason) {
    const request = new Request('/message/reject', {
      topic: this.worker.topic,
      channel: this.worker.channel,
      id: message.id,
      timestamp: String(message.timestamp),
      // A reason may have 1,024 bytes, and a character has up to four.
      reason: reason.slice(0, 256),
    })
    const answer = await this.http.post(request, REJECT_MS)
    answer.check()
  }
}

module.exports = { Worker }
