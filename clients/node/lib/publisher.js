// Publishes, finds and cancels jobs.
const { setTimeout: sleep } = require('node:timers/promises')
const { RETRY_PAUSE_MS, Cluster, isName } = require('./cluster')
const { Connection } = require('./connection')
const { Refused, Unavailable, textOf } = require('./errors')
const { HttpApi, Request } = require('./http-api')

/** @type {Record<string, 'running' | 'paused' | 'not_found' | undefined>} */
const STATE_OF_CODE = { JOB_IS_RUNNING: 'running', TOPIC_IS_PAUSED: 'paused', JOB_NOT_FOUND: 'not_found' }

class Publisher {
  #cluster
  #http
  /** @type {Connection | null} */
  #connection = null
  #next = 0

  /** @param {import('../types').ClusterOptions} options */
  constructor(options = {}) {
    this.#cluster = new Cluster(options)
    this.#http = new HttpApi(this.#cluster)
  }

  /** @type {import('../types').Publisher['publish']} */
  async publish(topic, body, options = {}) {
    const command = publishCommand(topic, body, options)
    const deadline = performance.now() + this.#cluster.retryMs
    for (;;) {
      const connection = this.#connect()
      try {
        return await connection.withinAttempt(connection.publish(command.topic, command.bodies, command.afterDelay))
      } catch (error) {
        if (error instanceof Refused) throw error
        const failure = `${connection.gateway.name}: ${textOf(connection.error ?? error)}`
        if (performance.now() > deadline) throw new Unavailable(failure)
        this.#cluster.log(failure)
      }
      await sleep(RETRY_PAUSE_MS)
    }
  }

  /** @type {import('../types').Publisher['find']} */
  async find(topic, channel, id) {
    const request = new Request('/message/find', { topic, channel, job_id: id })
    const answer = await this.#http.post(request, this.#cluster.retryMs)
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
    const request = new Request('/message/cancel', { topic, channel, job_id: id })
    let answer
    try {
      answer = await this.#http.post(request, this.#cluster.retryMs)
    } catch (error) {
      if (request.isInDoubt) return 'unknown'
      throw error
    }
    const state = STATE_OF_CODE[answer.code]
    if (state === 'not_found' && request.isInDoubt) return 'unknown'
    if (state) return state
    answer.check()
    return 'cancelled'
  }

  close() {
    this.#connection?.close()
  }

  #connect() {
    if (!this.#connection || this.#connection.error) {
      const { gateways } = this.#cluster
      this.#connection = new Connection(this.#cluster, gateways[this.#next])
      this.#next = (this.#next + 1) % gateways.length
    }
    return this.#connection
  }
}

/**
 * Refuses what it can, because a gateway's refusal closes the connection of all publishes.
 * @param {string} topic
 * @param {unknown} body
 * @param {import('../types').PublishOptions} options
 */
function publishCommand(topic, body, { delayMs = 0, key = '', id = '' }) {
  const bodies = (Array.isArray(body) ? body : [body]).map(bytesOf)
  if (!isName(topic)) throw new Refused(`E_BAD_TOPIC "${topic}" is not a valid name`)
  if (!bodies.length || bodies.some((bytes) => !bytes.length)) throw new Refused('E_BAD_MESSAGE the body is empty')
  if (/[\x00-\x20]/.test(`${key}${id}`)) {
    throw new Refused('E_INVALID a key or an id must have no space or control character')
  }
  let words = ''
  if (key !== '') words += ` key=${key}`
  if (id !== '') words += ` id=${id}`
  if (Array.isArray(body) && (words || delayMs > 0)) throw new Refused('E_INVALID a batch takes no options')
  // nsqjs has no argument for the key and the id, but sends the last word of the line unchecked.
  if (delayMs > 0) return { topic, bodies, afterDelay: `${Math.ceil(delayMs)}${words}` }
  return { topic: topic + words, bodies, afterDelay: '' }
}

/** @param {unknown} body */
function bytesOf(body) {
  if (body === undefined || body === null) return ''
  if (typeof body === 'string') return body
  return body instanceof Uint8Array ? Buffer.from(body) : JSON.stringify(body)
}

module.exports = { Publisher }
