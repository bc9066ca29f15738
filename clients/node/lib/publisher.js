// Publishes, finds and cancels jobs.
const { RETRY_PAUSE_MS, Cluster } = require('./cluster')
const { publishCommand } = require('./command')
const { Connection, Request, failAll } = require('./connection')
const { Refused, Unavailable } = require('./errors')
const { Call, HttpApi } = require('./http-api')

/** @type {Record<string, 'running' | 'paused' | 'not_found' | undefined>} */
const STATE_OF_CODE = { JOB_IS_RUNNING: 'running', TOPIC_IS_PAUSED: 'paused', JOB_NOT_FOUND: 'not_found' }

class Publisher {
  #cluster
  #http
  /** @type {Connection | null} */
  #connection = null
  #current = 0

  /** @param {import('../types').ClusterOptions} options */
  constructor(options = {}) {
    this.#cluster = new Cluster(options)
    this.#http = new HttpApi(this.#cluster)
  }

  /** @type {import('../types').Publisher['publish']} */
  async publish(topic, body, options = {}) {
    const request = new Request(publishCommand(topic, body, options), topic)
    const connection = this.#connection ?? this.#connect(0)
    connection.submit(request)
    await request.answer
  }

  /** @type {import('../types').Publisher['find']} */
  async find(topic, channel, id) {
    const call = new Call('/message/find', { topic, channel, job_id: id })
    const answer = await this.#http.post(call, this.#cluster.retryMs)
    const state = STATE_OF_CODE[answer.code]
    if (state) return { state, attempts: 0, due: null }
    answer.check()
    const [job] = answer.document.jobs
    return {
      state: job.state === 'in_flight' ? 'running' : job.state,
      attempts: job.attempts,
      due: job.due ? new Date(job.due / 1e6) : null,
    }
  }

  /** @type {import('../types').Publisher['cancel']} */
  async cancel(topic, channel, id) {
    const call = new Call('/message/cancel', { topic, channel, job_id: id })
    let answer
    try {
      answer = await this.#http.post(call, this.#cluster.retryMs)
    } catch (error) {
      if (call.isInDoubt) return 'unknown'
      throw error
    }
    const state = STATE_OF_CODE[answer.code]
    if (state === 'not_found' && call.isInDoubt) return 'unknown'
    if (state) return state
    answer.check()
    return 'cancelled'
  }

  close() {
    this.#connection?.closeWhenAnswered()
  }

  /** @param {number} pauseMs */
  #connect(pauseMs) {
    const { gateways } = this.#cluster
    const connection = new Connection(this.#cluster, gateways[this.#current], pauseMs)
    connection.onClose = (error, unanswered) => {
      this.#connection = null
      if (!unanswered.length) return
      if (error instanceof Refused && !connection.hasOpened) {
        failAll(error, unanswered)
      } else if (error instanceof Refused) {
        // It was another job that the gateway has refused.
        this.#repeat(unanswered, 0, connection)
      } else {
        this.#current = (this.#current + 1) % gateways.length
        this.#repeat(this.#withoutExpired(connection, unanswered), RETRY_PAUSE_MS, connection)
      }
    }
    this.#connection = connection
    return connection
  }

  /**
   * Ends the publishes whose time is over. Returns the others, in the order for their next attempt.
   * @param {Connection} failed
   * @param {Request[]} unanswered
   */
  #withoutExpired(failed, unanswered) {
    const failure = `${failed.gateway.name}: ${failed.error?.message}`
    const expiredBefore = performance.now() - this.#cluster.retryMs
    const remaining = []
    for (const request of unanswered) {
      // The wait behind publishes that were being confirmed does not count.
      if (request.timesSent <= 1) request.waitsSince = Math.max(request.waitsSince, failed.confirmedAt)
      if (request.waitsSince < expiredBefore) request.end(new Unavailable(failure))
      else remaining.push(request)
    }
    if (remaining.length) this.#cluster.log(failure)
    // The oldest publish may be the cause, so its topic lets the others go first.
    const { topic } = unanswered[0]
    return [...remaining.filter((it) => it.topic !== topic), ...remaining.filter((it) => it.topic === topic)]
  }

  /** @param {Request[]} requests @param {number} pauseMs @param {Connection} closed */
  #repeat(requests, pauseMs, closed) {
    if (!requests.length) return
    const connection = this.#connect(pauseMs)
    for (const request of requests) connection.submit(request)
    if (closed.isClosing) connection.closeWhenAnswered()
  }
}

exports.Publisher = Publisher
