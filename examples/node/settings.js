// What the publisher and the worker need to reach the cluster.
const { readFileSync } = require('node:fs')

function required(name) {
  if (!process.env[name]) throw new Error(`${name} is not set`)
  return process.env[name]
}

const topic = process.env.TOPIC ?? 'emails'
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

module.exports = { connection, gateways, required, topic }
