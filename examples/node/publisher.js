// Publishes each line of its input as a job, with nsqjs.
const { createInterface } = require('node:readline')
const { setTimeout: sleep } = require('node:timers/promises')
const { promisify } = require('node:util')
const nsq = require('nsqjs')
const { connection, gateways, topic } = require('./settings')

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

  async publish(body) {
    await this.ready
    await promisify(this.writer.publish).call(this.writer, topic, body)
  }
}

// Stays with one gateway until that fails.
class Publisher {
  current = 0
  link = null

  async publish(body) {
    const deadline = Date.now() + 60_000
    for (;;) {
      this.link ??= new Link(gateways[this.current])
      const link = this.link
      try {
        return await withTimeout(link.publish(body), 5_000)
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

function withTimeout(promise, milliseconds) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(new Error('no answer in time')), milliseconds)
    promise.then(resolve, reject).finally(() => clearTimeout(timer))
  })
}

async function main() {
  const publisher = new Publisher()
  for await (const line of createInterface({ input: process.stdin })) {
    const job = line.trim()
    if (!job) continue
    await publisher.publish(job)
    console.log('published', job)
  }
  publisher.close()
}

main()
