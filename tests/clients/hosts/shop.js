// An Express site, or its worker.
const express = require('express')
const { Publisher, Worker } = require('grapevine-client')

if (process.argv[2] === 'web') {
  const publisher = new Publisher()
  const site = express()
  site.post('/order', async (request, response) => {
    await publisher.publish('orders', request.query.number)
    response.end()
  })
  site.listen(process.env.PORT, '127.0.0.1')
} else {
  new Worker('orders', 'ship', (body) => console.log(String(body)), { concurrency: 4 }).run()
}
