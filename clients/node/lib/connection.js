// One connection to a gateway. After an error it stays closed.
//
// It is one of nsqjs's connections. Reader hides which jobs a lost connection had, and divides its credit among the
// gateways.
const { setImmediate: nextTurn } = require('node:timers/promises')
const nsq = require('nsqjs')
const { ATTEMPT_MS } = require('./cluster')
const { Refused, textOf } = require('./errors')

const HEARTBEAT_SECONDS = 5
const SILENCE_MAX_MS = 12_000
const MESSAGE_TIMEOUT_MS = 20_000

// Every gateway would give the same answer.
const REFUSAL = /^(E_BAD_|E_INVALID|E_UNAUTHORIZED|E_AUTH_(FAILED|FIRST|DISABLED))/
// These say that a job is no longer ours. All other errors end the connection.
const LATE_ANSWER = /^E_(FIN|REQ|TOUCH)_FAILED/

class Connection {
  /** @type {(message: any) => void} */
  onMessage = () => {}
  /** @type {(text: string) => void} */
  onLateAnswer = () => {}
  /** Why it is closed. @type {Error | null} */
  error = null
  /** @type {(error: Error) => void} */
  #noteClose = () => {}
  #conn
  #watchdog

  /**
   * @param {import('./cluster').Cluster} cluster
   * @param {import('./cluster').Gateway} gateway
   * @param {{ topic: string, channel: string }} [subscription] Without it, the connection publishes.
   */
  constructor(cluster, gateway, subscription) {
    this.gateway = gateway
    const { host, tcpPort } = gateway
    const options = {
      tls: cluster.tls !== null,
      ...cluster.tls,
      authSecret: cluster.secret,
      heartbeatInterval: HEARTBEAT_SECONDS,
      messageTimeout: MESSAGE_TIMEOUT_MS,
    }
    // nsqjs refuses an option that is there but undefined.
    const given = Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined))
    const conn = subscription
      ? new nsq.NSQDConnection(host, tcpPort, subscription.topic, subscription.channel, given)
      : new nsq.WriterNSQDConnection(host, tcpPort, given)
    this.#conn = conn

    /** @type {Promise<Error>} */
    this.closed = new Promise((resolve) => (this.#noteClose = resolve))
    /** @type {Promise<void>} */
    this.opened = new Promise((resolve, reject) => {
      conn.on('ready', resolve)
      this.closed.then(reject)
    })
    conn.on('message', (/** @type {any} */ message) => this.onMessage(message))
    conn.on('error', (/** @type {Error} */ error) => {
      if (LATE_ANSWER.test(error.message)) this.onLateAnswer(error.message)
      else this.close(classified(error))
    })
    conn.on('closed', () => this.close())
    // nsqjs's idleTimeout also counts what we send, so touches would hide a gateway that hangs.
    this.#watchdog = setInterval(() => {
      const silence = Date.now() - (conn.lastReceivedTimestamp ?? Date.now())
      if (silence > SILENCE_MAX_MS) this.close(new Error('the heartbeats have stopped'))
    }, 1_000).unref()
    conn.connect()
  }

  /** Closes the connection unless the promise settles in time. @param {Promise<unknown>} promise */
  async withinAttempt(promise) {
    const timer = setTimeout(() => this.close(new Error('no answer in time')), ATTEMPT_MS)
    try {
      await promise
    } finally {
      clearTimeout(timer)
    }
  }

  /**
   * @param {string} topic
   * @param {(string | Buffer)[]} bodies
   * @param {string} afterDelay The rest of a DPUB's line, or nothing for a PUB.
   */
  async publish(topic, bodies, afterDelay) {
    await this.opened
    // If a job was refused, it was another one.
    if (this.error) throw new Error(this.error.message)
    await new Promise((resolve, reject) => {
      this.#conn.produceMessages(topic, bodies, afterDelay, (/** @type {Error | null} */ error) => {
        if (error) reject(classified(error))
        else resolve(undefined)
      })
    })
  }

  /** @param {number} credit */
  setCredit(credit) {
    this.#conn.setRdy(credit)
  }

  /** nsqjs sends CLS only as it closes. */
  announceStop() {
    if (!this.error) this.#conn.write('CLS\n')
  }

  /** Resolves when the gateway has read the last answers. nsqjs's own `close` would discard them. */
  async end() {
    // nsqjs writes an answer in the next tick.
    await nextTurn()
    if (!this.error) this.#conn.outWriter.end()
    await this.withinAttempt(this.closed)
  }

  close(error = new Error('the connection is closed')) {
    if (this.error) return
    this.error = error
    clearInterval(this.#watchdog)
    this.#noteClose(error)
    // nsqjs creates its socket in the next tick.
    process.nextTick(() => {
      this.#conn.clearIdentifyTimeout()
      this.#conn.outWriter.destroy()
      this.#conn.statemachine.goto('CLOSED')
    })
  }
}

/** @param {Error} error */
function classified(error) {
  return REFUSAL.test(error.message) ? new Refused(error.message) : new Error(textOf(error))
}

module.exports = { Connection }
