// The requests for which NSQ's protocol has no command: finding, cancelling and rejecting a job.
const http = require('node:http')
const https = require('node:https')
const { text } = require('node:stream/consumers')
const { setTimeout: sleep } = require('node:timers/promises')
const { ATTEMPT_MS, RETRY_PAUSE_MS } = require('./cluster')
const { Refused, Unavailable, textOf } = require('./errors')

// A gateway may search for a job for 20 s.
const REQUEST_MS = 25_000
const PROBE_MS = 2_000

/** @typedef {import('./cluster').Gateway} Gateway */

class Answer {
  /** @param {number} status @param {string} body */
  constructor(status, body) {
    this.status = status
    this.document = body.startsWith('{') ? JSON.parse(body) : {}
    /** @type {string} */
    this.code = this.document.message ?? ''
  }

  toString() {
    return `${this.status} ${this.code} ${this.document.reason ?? ''}`.trim()
  }

  check() {
    if (this.status !== 200) throw new Refused(this.toString())
  }
}

// One request, with its repetitions.
class Call {
  // Whether an attempt has failed that a gateway may have carried out.
  isInDoubt = false
  // Whether the latest attempt may have reached a gateway.
  wasSent = false

  /** @param {string} path @param {Record<string, string>} query */
  constructor(path, query) {
    this.target = `${path}?${new URLSearchParams(query)}`
  }
}

// Stays with one gateway until that fails.
class HttpApi {
  #cluster
  #current = 0
  // What the answers of gateways have said.
  #withTls
  /** @type {Set<Gateway>} */
  #wantingSecret = new Set()

  /** @param {import('./cluster').Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster
    this.#withTls = new Set(cluster.tls ? cluster.gateways : [])
  }

  /** Repeats the request until its status is below 500. @param {Call} call @param {number} retryMs */
  async post(call, retryMs) {
    const { gateways, log } = this.#cluster
    const deadline = performance.now() + retryMs
    for (;;) {
      const index = this.#current
      let failure
      try {
        const answer = await this.#attempt(gateways[index], call)
        if (answer.status < 500) return answer
        failure = `${gateways[index].name}: ${answer}`
      } catch (error) {
        failure = `${gateways[index].name}: ${textOf(error)}`
      }
      call.isInDoubt ||= call.wasSent
      this.#current = (index + 1) % gateways.length
      if (performance.now() > deadline) throw new Unavailable(failure)
      log(failure)
      await sleep(RETRY_PAUSE_MS)
    }
  }

  /**
   * Whether a load balancer would send clients to this gateway.
   * @param {Gateway} gateway
   * @returns {Promise<boolean>}
   */
  isReady({ host, httpPort }) {
    const { tls } = this.#cluster
    const signal = AbortSignal.timeout(PROBE_MS)
    const options = { host, port: httpPort, path: '/health/ready', ...tls, agent: false, signal }
    return new Promise((resolve) => {
      const probe = (tls ? https : http).get(options, (response) => resolve(response.resume().statusCode === 200))
      probe.on('error', () => resolve(false))
    })
  }

  /**
   * Sends the secret only after the gateway has asked for it, and with TLS if the gateway has that.
   * @param {Gateway} gateway
   * @param {Call} call
   * @returns {Promise<Answer>}
   */
  async #attempt(gateway, call) {
    const hasTls = this.#withTls.has(gateway)
    const hasSecret = this.#wantingSecret.has(gateway)
    const answer = await this.#send(gateway, call, hasTls, hasSecret)
    if (!this.#cluster.secret) return answer
    if (answer.code === 'TLS_REQUIRED' && !hasTls) this.#withTls.add(gateway)
    else if (answer.status === 401 && !hasSecret) this.#wantingSecret.add(gateway)
    else return answer
    return this.#attempt(gateway, call)
  }

  /**
   * `fetch` has no option for a CA, and does not tell which address it has reached.
   * @param {Gateway} gateway
   * @param {Call} call
   * @param {boolean} hasTls
   * @param {boolean} hasSecret
   */
  async #send(gateway, call, hasTls, hasSecret) {
    const cluster = this.#cluster
    call.wasSent = false
    const outgoing = (hasTls ? https : http).request({
      method: 'POST',
      host: gateway.host,
      port: gateway.httpPort,
      path: call.target,
      // A gateway that has TLS then says so, also where that is optional.
      headers: cluster.secret ? { 'X-NSQ-TLS': 'required' } : {},
      ...cluster.tls,
      // If an old connection fails, nobody knows whether the gateway has got the request.
      agent: false,
    })
    const giveUp = () => outgoing.destroy(new Error('no answer in time'))
    let timer = setTimeout(giveUp, ATTEMPT_MS)
    /** @type {Promise<http.IncomingMessage>} */
    const answered = new Promise((resolve, reject) => outgoing.on('response', resolve).on('error', reject))
    /** @type {Promise<import('node:net').Socket>} */
    const connected = new Promise((resolve) => {
      outgoing.on('socket', (socket) => socket.on(hasTls ? 'secureConnect' : 'connect', () => resolve(socket)))
    })
    try {
      await Promise.race([connected, answered])
      if (hasSecret) outgoing.setHeader('Authorization', `Bearer ${cluster.secretFor(await connected)}`)
      clearTimeout(timer)
      timer = setTimeout(giveUp, REQUEST_MS)
      call.wasSent = true
      outgoing.end()
      const response = await answered
      return new Answer(response.statusCode ?? 500, await text(response))
    } finally {
      clearTimeout(timer)
      outgoing.destroy()
    }
  }
}

exports.Call = Call
exports.HttpApi = HttpApi
