// nsqjs_poster.js LOOKUPS TOPIC CHANNEL URL COUNT: posts each message to the URL, up to COUNT at a time.
const nsq = require('nsqjs')

const [lookups, topic, channel, url, count] = process.argv.slice(2)
const options = { lookupdHTTPAddresses: lookups.split(','), lookupdPollInterval: 1, maxInFlight: Number(count) }
const reader = new nsq.Reader(topic, channel, options)
reader.on('message', async (message) => {
  const response = await fetch(url, { method: 'POST', body: message.body })
  await response.text()
  message.finish()
})
reader.on('error', (error) => console.error(error.message))
reader.connect()
