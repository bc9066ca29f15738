// Publishes and runs jobs on a Grapevine cluster, with nsqjs. Copy this file into your application unchanged.
//
// The environment names the cluster: GATEWAYS has host names such as n1,n2,n3, and CA_FILE and SECRET_FILE have paths.
const { readFileSync } = require('node:fs')
const https = require('node:https')
const { setTimeout: sleep } = require('node:timers/promises')
const { promisify } = require('node:util')
const nsq = require('nsqjs')

function required(name) {
  if (!process.env[name]) throw new Error(`${name} is not set`)
  return process.env[name]
}

// Use host names. With an IP address, nsqjs expects a certificate for "localhost".
const gateways = required('GATEWAYS').split(',')

const connection = {
  tls: true,
  ca: readFileSync(required('CA_FILE')),
  // The file may end in a newline, which is not a part of the secret.
  authSecret: readFileSync(required('SECRET_FILE'), 'utf8').trim(),
  // By default, nsqjs never notices that a gateway's heartbeats have stopped.
  heartbeatInterval: 10,
  idleTimeout: 20,
}

// A handler throws this for a job that would fail in the same way at every attempt.
class Hopeless extends Error {}

// One connection to a gateway. A Writer does not reconnect, so an error is the end of it.
class Link {
  constructor(host) {
    this.host = host
    this.writer = new nsq.Writer(host, 4155, connection)
    this.ready = new Promise((resolve, reject) => {
      this.writer.on('ready', resolve)
      this.writer.on('error', reject)
      this.writer.on('closed', () => reject(new Error('the connection is closed')))
    })
    this.writer.connect()
  }

  async publish(topic, body) {
    await this.ready
    await promisify(this.writer.publish).call(this.writer, topic, body)
  }
}

// Stays with one gateway until that fails.
class Publisher {
  current = 0
  link = null

  // Resolves when the cluster has stored the job. It tries for a minute.
  async publish(topic, body) {
    const deadline = Date.now() + 60_000
    for (;;) {
      this.link ??= new Link(gateways[this.current])
      const link = this.link
      try {
        return await withTimeout(link.publish(topic, body), 5_000)
      } catch (error) {
        // Another publish may have moved on already.
        if (this.link === link) {
          this.close()
          this.current = (this.current + 1) % gateways.length
        }
        // No gateway accepts an invalid topic, or a message that is too large.
        if (error.message.startsWith('E_BAD_') || Date.now() > deadline) throw error
        console.error(`${link.host}: ${error.message}`)
      }
      await sleep(500)
    }
  }

  close() {
    this.link?.writer.close()
    this.link = null
  }
}

// Calls `handler` with the body of each job, for up to `concurrency` jobs at a time.
//
// The job is finished if the handler resolves, rejected if it throws `Hopeless`, and retried after other errors.
// `concurrency` should be at least the number of gateways, because nsqjs divides it among them.
class Worker {
  running = new Set()

  constructor(topic, channel, handler, { concurrency }) {
    this.topic = topic
    this.channel = channel
    this.handler = handler
    this.concurrency = concurrency
  }

  // Works until SIGTERM or SIGINT, and then gives the running jobs 30 s. Exit afterwards, to end those that remain.
  async run() {
    const reader = new nsq.Reader(this.topic, this.channel, {
      ...connection,
      lookupdHTTPAddresses: gateways.map((host) => `${host}:4156`),
      // By default, a worker that has lost its gateway waits for up to a minute.
      lookupdPollInterval: 5,
      maxInFlight: this.concurrency,
      messageTimeout: 20_000,
    })
    reader.on('message', (message) => {
      const job = this.#handle(message).finally(() => this.running.delete(job))
      this.running.add(job)
    })
    // Without this listener, a lost connection would end the process.
    reader.on('error', (error) => console.error(error.message))
    reader.connect()

    await new Promise((resolve) => {
      process.once('SIGTERM', resolve)
      process.once('SIGINT', resolve)
    })
    await this.#stop(reader)
  }

  async #stop(reader) {
    reader.pause()
    // CLS tells the cluster that this is no crash. nsqjs sends it only in `close`, and we may be killed before that.
    const connections = reader.readerRdy.connections.map((entry) => entry.conn)
    for (const gateway of connections) gateway.write('CLS\n')
    console.error('stopping')
    // Jobs may still be on their way.
    await sleep(500)
    await withTimeout(Promise.all(this.running), 30_000).catch(() => console.error('some jobs are still running'))
    // Closing discards the answers that nsqjs has not written yet.
    await sleep(500)
    // On an open connection, `close` would send a second CLS, which is an error.
    for (const gateway of connections) gateway.destroy()
    reader.close()
  }

  async #handle(message) {
    // This prevents a long job from timing out.
    const touching = setInterval(() => message.touch(), 5_000)
    try {
      await this.#work(message)
      message.finish()
    } catch (error) {
      console.error(`${message.id} failed in attempt ${message.attempts}: ${error.message}`)
      // The channel's policy chooses the delay. nsqjs's backoff would pause all other jobs.
      message.requeue(0, false)
    } finally {
      clearInterval(touching)
    }
  }

  async #work(message) {
    try {
      await this.handler(message.body)
      console.error(`${message.id} is done`)
    } catch (error) {
      if (!(error instanceof Hopeless)) throw error
      await this.#reject(message, error.message)
      console.error(`${message.id} is rejected: ${error.message}`)
    }
  }

  // Makes a dead letter of the job. NSQ's protocol has no command for that, so it uses HTTPS.
  async #reject(message, reason) {
    const { topic, channel } = this
    // A reason may have 1,024 bytes, and a character has up to four.
    const fields = { topic, channel, id: message.id, timestamp: String(message.timestamp) }
    const query = new URLSearchParams({ ...fields, reason: reason.slice(0, 256) })
    for (const host of gateways) {
      try {
        return await post(`https://${host}:4156/message/reject?${query}`)
      } catch (error) {
        console.error(`${host}: ${error.message}`)
      }
    }
    throw new Error('no gateway has accepted the rejection')
  }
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

function withTimeout(promise, milliseconds) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error('no answer in time')), milliseconds)
    promise.then(resolve, reject).finally(() => clearTimeout(timer))
  })
}

module.exports = { Hopeless, Publisher, Worker }
