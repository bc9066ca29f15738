// The connections of a worker, and their credit (RDY).
//
// One gateway reaches the jobs of all nodes, so the newest connection has all the credit. A gateway that stops keeps a
// connection with running jobs open, but soon sends nothing more, and does not say so. A worker with free places
// therefore leaves a connection that has running jobs and is quiet. That connection closes when its jobs have ended.
//
// In a partial partition, a gateway misses the jobs of some nodes. So a worker with free places also moves on to the
// next gateway from time to time.
const { randomInt } = require('node:crypto')
const { setTimeout: sleep } = require('node:timers/promises')
const wire = require('nsqjs/lib/wire')
const { Connection } = require('./connection')
const { Refused, textOf } = require('./errors')
const { HttpApi } = require('./http-api')
const { Delivery, Link } = require('./link')

const CHECK_INTERVAL_MS = 100
const QUIET_MAX_MS = 2_000
const STAY_MAX_MS = 30_000
const PAUSE_AFTER_ALL_FAILED_MS = 1_000
const CONNECTIONS_MAX = 16

class Subscription {
  #cluster
  #queue
  #handle
  /** The newest is last. A lost one stays until its handlers have returned, because they keep their places.
   * @type {Link[]} */
  #links = []
  /** @type {Set<Promise<void>>} */
  #closing = new Set()
  /** @type {Connection | null} */
  #opening = null
  #isStopping = false
  #quietSince = performance.now()

  /**
   * @param {import('./cluster').Cluster} cluster
   * @param {{ topic: string, channel: string, concurrency: number }} queue
   * @param {(job: Delivery) => Promise<void>} handle It must answer the job.
   */
  constructor(cluster, queue, handle) {
    this.#cluster = cluster
    this.#queue = queue
    this.#handle = handle
  }

  get jobs() {
    return this.#links.flatMap((link) => [...link.jobs])
  }

  // Runs until `stop`, or until its first subscription is refused.
  async maintain() {
    const { gateways, log } = this.#cluster
    // Workers begin at random, so that they spread over the gateways.
    let next = randomInt(gateways.length)
    let failures = 0
    for (; !this.#isStopping; await sleep(CHECK_INTERVAL_MS)) {
      if (!this.#needsLink()) continue
      next = await this.#firstReady(next)
      if (this.#isStopping) return
      const gateway = gateways[next]
      next = (next + 1) % gateways.length
      try {
        await this.#addLink(gateway)
        failures = 0
      } catch (error) {
        if (this.#isStopping) return
        // Later, the cause may be one node's auth file.
        if (error instanceof Refused && !this.#links.length) throw error
        log(`${gateway.name}: ${textOf(error)}`)
        failures += 1
        if (failures % gateways.length === 0) await sleep(PAUSE_AFTER_ALL_FAILED_MS)
      }
    }
  }

  stop() {
    this.#isStopping = true
    this.#opening?.close()
    for (const link of this.#links) link.stop()
  }

  async close() {
    await Promise.all([...this.#closing, ...this.#links.map((link) => link.close())])
  }

  /**
   * The next gateway that is ready. One that is cut off has jobs that the others have finished or cancelled.
   * @param {number} next
   */
  async #firstReady(next) {
    const { gateways } = this.#cluster
    if (gateways.length === 1) return next
    const api = new HttpApi(this.#cluster)
    for (let step = 0; step < gateways.length && !this.#isStopping; step++) {
      const index = (next + step) % gateways.length
      if (await api.isReady(gateways[index])) return index
    }
    // If none is ready, one may still have jobs, or only its HTTP port is closed.
    return next
  }

  #needsLink() {
    const newest = this.#links.at(-1)
    if (!newest || newest.connection.error) return true
    const now = performance.now()
    const isFull = countJobs(this.#links) >= this.#queue.concurrency
    // A gateway that stops closes a connection without jobs by itself.
    if (isFull || !newest.jobs.size) this.#quietSince = now
    if (isFull || this.#links.length >= CONNECTIONS_MAX) return false
    const hasStayedLong = this.#cluster.gateways.length > 1 && now - newest.openedAt > STAY_MAX_MS
    return hasStayedLong || now - this.#quietSince > QUIET_MAX_MS
  }

  /** @param {import('./cluster').Gateway} gateway */
  async #addLink(gateway) {
    const connection = new Connection(this.#cluster, gateway)
    this.#opening = connection
    await connection.request(wire.subscribe(this.#queue.topic, this.#queue.channel))
    this.#opening = null

    const link = new Link(connection, this.#cluster.log)
    connection.onMessage = (content) => this.#receive(link, new Delivery(link, content))
    this.#links.push(link)
    this.#shareCredit()
  }

  /** @param {Link} link @param {Delivery} job */
  async #receive(link, job) {
    if (link.isStopping) {
      job.requeue()
      return
    }
    link.jobs.add(job)
    this.#quietSince = performance.now()
    this.#shareCredit()
    await this.#handle(job)
    link.jobs.delete(job)
    // Handlers that block, one after the other, leave no turn for a tick.
    for (const each of this.#links) each.touchIfDue()
    this.#shareCredit()
  }

  #shareCredit() {
    const newest = this.#links[this.#links.length - 1]
    const older = []
    for (const link of this.#links.slice(0, -1)) {
      link.setCredit(0)
      if (link.jobs.size) {
        older.push(link)
      } else {
        const closing = link.close().finally(() => this.#closing.delete(closing))
        this.#closing.add(closing)
      }
    }
    newest.setCredit(this.#queue.concurrency - countJobs(older))
    this.#links = [...older, newest]
  }
}

/** @param {Link[]} links */
function countJobs(links) {
  return links.reduce((count, link) => count + link.jobs.size, 0)
}

exports.CHECK_INTERVAL_MS = CHECK_INTERVAL_MS
exports.Subscription = Subscription
