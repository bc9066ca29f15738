// Publishes each line of its input as a job.
const { createInterface } = require('node:readline')
const { Publisher } = require('grapevine-client')

const topic = process.env.TOPIC ?? 'emails'

async function main() {
  const publisher = new Publisher()
  for await (const line of createInterface({ input: process.stdin })) {
    const job = line.trim()
    if (!job) continue
    await publisher.publish(topic, job)
    console.log('published', job)
  }
  publisher.close()
}

main()
