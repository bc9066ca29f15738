// Runs jobs.
const { once } = require('node:events')
const { setImmediate: nextTurn, setTimeout: sleep } = require('node:timers/promises')
const { inspect, types } = require('node:util')
const { Cluster, isName } = require('./cluster')
const { Hopeless, RetryAfter } = require('./errors')
const { Call, HttpApi } = require('./http-api')
const { Places } = require('./places')
const { CHECK_INTERVAL_MS, Subscription } = require('./subscription')

const REJECT_MS = 15_000
// For handlers to return after their jobs were aborted at a shutdown.
const ABORT_MS = 1_000
// Without a policy, a job that fails would otherwise come again at once. A longer backoff of the policy wins.
const RETRY_DELAY_MIN_MS = 1_000

/** @typedef {import('./link').Delivery} Delivery */

/** Of the workers that run until a signal. Node warns of more than ten listeners. @type {Set<AbortController>} */
const signalled = new Set()

function stopAll() {
  for (const controller of signalled) controller.abort()
}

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
    // The body of a generator would never run.
    if (typeof handler !== 'function' || types.isGeneratorFunction(handler)) {
      throw new TypeError('the handler must be a function that does not yield')
    }
  }

  async run() {
    const controller = new AbortController()
    if (!signalled.size) process.on('SIGTERM', stopAll).on('SIGINT', stopAll)
    signalled.add(controller)
    try {
      await this.runUntil(controller.signal)
    } finally {
      signalled.delete(controller)
      if (!signalled.size) process.off('SIGTERM', stopAll).off('SIGINT', stopAll)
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
    if (!(stopping instanceof EventTarget)) throw new TypeError('a worker stops by an AbortSignal')
    await Promise.race([this.subscription.maintain(), once(stopping, 'abort')])
    this.subscription.stop()
    this.log('stopping')
    for (const job of this.subscription.jobs) {
      if (!this.running.has(job)) job.abort()
    }
    const late = await this.waitForJobs(this.worker.shutdownMs)
    if (late.length) this.log('some jobs are still running')
    for (const job of late) job.abort()
    for (const job of await this.waitForJobs(ABORT_MS)) job.requeue()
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
    const hasPlace = this.places.takeIfFree() || (await this.places.take(job.signal))
    // With a turn of its own, a handler that blocks cannot hold up the answers of those before it.
    await nextTurn()
    if (hasPlace && !job.isAborted) {
      this.running.add(job)
      await this.workAndAnswer(job)
      this.running.delete(job)
    } else {
      job.requeue()
    }
    if (hasPlace) this.places.release()
  }

  /** @param {Delivery} job */
  async workAndAnswer(job) {
    try {
      await this.work(job)
    } catch (error) {
      if (error instanceof RetryAfter) {
        job.requeue(Math.max(Math.ceil(error.delayMs), 0))
        this.log(`${job.id} is deferred in attempt ${job.attempt}: ${error.message}`)
      } else {
        job.requeue(RETRY_DELAY_MIN_MS)
        this.log(`${job.id} failed in attempt ${job.attempt}: ${inspect(error, { depth: 0 })}`)
      }
    }
  }

  /** Answers the job, unless it fails. @param {Delivery} job */
  async work(job) {
    const { body, id, attempt } = job
    const given = {
      body,
      id,
      attempt,
      get signal() {
        return job.signal
      },
    }
    try {
      await this.worker.handler(body, given)
    } catch (error) {
      if (!(error instanceof Hopeless)) throw error
      await this.reject(job, error.message)
      // A rejected job too keeps its credit until it is finished.
      job.finish()
      this.log(`${id} is rejected: ${error.message}`)
      return
    }
    // The handler may have returned early.
    if (job.isAborted) job.requeue()
    else job.finish()
    this.log(job.isAborted ? `${id} was aborted in attempt ${attempt}` : `${id} is done`)
  }

  /** @param {Delivery} job @param {string} reason */
  async reject(job, reason) {
    const call = new Call('/message/reject', {
      topic: this.worker.topic,
      channel: this.worker.channel,
      id: job.id,
      timestamp: String(job.timestamp),
      // A reason may have 1,024 bytes, and a character has up to four.
      reason: reason.slice(0, 256),
    })
    const answer = await this.http.post(call, REJECT_MS)
    answer.check()
  }
}

exports.Worker = Worker
