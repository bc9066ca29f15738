// Where the gateways are, and what they ask of a client.
const { readFileSync } = require('node:fs')
const { TLSSocket } = require('node:tls')

// For one attempt to connect or to publish.
const ATTEMPT_MS = 5_000
const RETRY_PAUSE_MS = 500

class Gateway {
  /** @param {string} address */
  constructor(address) {
    const parts = /^(\[[^\]]+\]|[^:[\]/\s]+)(?::(\d+))?(?::(\d+))?$/.exec(address.trim())
    this.tcpPort = Number(parts?.[2] ?? 4155)
    this.httpPort = Number(parts?.[3] ?? this.tcpPort + 1)
    if (!parts || ![this.tcpPort, this.httpPort].every((port) => port > 0 && port < 65536)) {
      throw new Error(`the gateway "${address}" is not HOST, HOST:PORT or HOST:PORT:HTTP_PORT`)
    }
    this.host = parts[1].replace(/[[\]]/g, '')
    this.name = `${parts[1]}:${this.tcpPort}`
  }
}

class Cluster {
  /** @param {import('../types').ClusterOptions} options */
  constructor(options) {
    if (typeof options !== 'object' || Array.isArray(options)) throw new TypeError('the options must be an object')
    const listed = options.gateways?.length ? options.gateways : process.env.GATEWAYS || '127.0.0.1'
    const addresses = typeof listed === 'string' ? listed.split(',') : listed
    this.gateways = addresses.map((address) => new Gateway(address))

    const caFile = options.caFile || process.env.CA_FILE
    if (options.certFile && !caFile) throw new Error('certFile needs a caFile')
    this.tls = caFile ? { ca: read(caFile), cert: read(options.certFile), key: read(options.keyFile) } : null
    // The file may end in a newline, which is not a part of the secret.
    this.secret = options.secret || read(process.env.SECRET_FILE)?.toString().trim()
    this.allowUnencryptedSecret = options.allowUnencryptedSecret || process.env.ALLOW_UNENCRYPTED_SECRET === '1'
    this.retryMs = options.retryMs ?? 60_000
    this.log = options.log ?? ((line) => console.error(line))
  }

  /** The secret for a gateway that asks for it. @param {import('node:net').Socket} socket It must be connected. */
  secretFor(socket) {
    const isLoopback = /^(127\.|::1$)/.test(socket.remoteAddress ?? '')
    if (socket instanceof TLSSocket || isLoopback || this.allowUnencryptedSecret) return this.secret
    throw new Error('the gateway wants the secret but offers no TLS; ALLOW_UNENCRYPTED_SECRET=1 would send it anyway')
  }
}

/** @param {string | undefined} path */
function read(path) {
  return path ? readFileSync(path) : undefined
}

/** Whether a topic or a channel may have this name. @param {string} text */
function isName(text) {
  return typeof text === 'string' && text.length <= 64 && /^[.\w-]+(#ephemeral)?$/.test(text)
}

exports.ATTEMPT_MS = ATTEMPT_MS
exports.RETRY_PAUSE_MS = RETRY_PAUSE_MS
exports.Cluster = Cluster
exports.Gateway = Gateway
exports.isName = isName
