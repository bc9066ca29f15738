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

class Request {
  // Whether an attempt has failed that a gateway may have carried out.
  isInDoubt = false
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

  /** @param {import('./cluster').Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster
  }

  /** Repeats the request until its status is below 500. @param {Request} request @param {number} retryMs */
  async post(request, retryMs) {
    const { gateways, log } = this.#cluster
    const deadline = performance.now() + retryMs
    for (;;) {
      const index = this.#current
      let failure
      try {
        const answer = await this.#postOnce(gateways[index], request)
        if (answer.status < 500) return answer
        failure = `${gateways[index].name}: ${answer}`
      } catch (error) {
        failure = `${gateways[index].name}: ${textOf(error)}`
      }
      request.isInDoubt = request.wasSent
      this.#current = (index + 1) % gateways.length
      if (performance.now() > deadline) throw new Unavailable(failure)
      log(failure)
      await sleep(RETRY_PAUSE_MS)
    }
  }

  /**
   * Whether a load balancer would send clients to this gateway.
   * @param {import('./cluster').Gateway} gateway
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
   * `fetch` has no option for a CA.
   * @param {import('./cluster').Gateway} gateway
   * @param {Request} request
   */
  async #postOnce(gateway, request) {
    const { tls, secret } = this.#cluster
    const outgoing = (tls ? https : http).request({
      method: 'POST',
      host: gateway.host,
      port: gateway.httpPort,
      path: request.target,
      headers: secret ? { Authorization: `Bearer ${secret}` } : {},
      ...tls,
      // If an old connection fails, nobody knows whether the gateway has got the request.
      agent: false,
    })
    const giveUp = () => outgoing.destroy(new Error('no answer in time'))
    let timer = setTimeout(giveUp, ATTEMPT_MS)
    outgoing.on('socket', (socket) => {
      socket.on(tls ? 'secureConnect' : 'connect', () => {
        request.wasSent = true
        clearTimeout(timer)
        timer = setTimeout(giveUp, REQUEST_MS)
      })
    })
    try {
      /** @type {http.IncomingMessage} */
      const response = await new Promise((resolve, reject) => {
        outgoing.on('response', resolve).on('error', reject).end()
      })
      return new Answer(response.statusCode ?? 500, await text(response))
    } finally {
      clearTimeout(timer)
    }
  }
}

module.exports = { HttpApi, Request }
