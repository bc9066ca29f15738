// Publishes and runs jobs on a Grapevine cluster. types.d.ts describes what this file exports.
const { Hopeless, QueueFull, Refused, RetryAfter, Unavailable } = require('./lib/errors')
const { Publisher } = require('./lib/publisher')
const { Worker } = require('./lib/worker')

/** @type {typeof import('./types')} */
module.exports = { Hopeless, Publisher, QueueFull, Refused, RetryAfter, Unavailable, Worker }
