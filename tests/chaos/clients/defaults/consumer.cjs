// A consumer of ../../waits with nsqjs's default settings. It has the arguments and the output of main.go.
const nsq = require('nsqjs')

const [topic, channel, ...lookupdHTTPAddresses] = process.argv.slice(2)
const reader = new nsq.Reader(topic, channel, { lookupdHTTPAddresses })
reader.on('message', (message) => {
  console.log(message.body.toString())
  message.finish()
})
// Without a listener, a node that goes away would end the process.
reader.on('error', (error) => console.error(error.message))
reader.connect()
