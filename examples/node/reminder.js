// Publishes a delayed job, and runs it.
const { Publisher, Worker } = require('grapevine-client')

/** @param {Buffer} body @param {import('grapevine-client').Job} job */
async function remind(body, job) {
  console.log(`${body} in attempt ${job.attempt}`)
}

async function main() {
  const publisher = new Publisher()
  await publisher.publish('reminders', 'call Ann', { delayMs: 2000, key: 'ann', id: 'call-17' })
  publisher.close()
  await new Worker('reminders', 'send', remind, { concurrency: 12 }).run()
}

main()
