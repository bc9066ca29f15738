// One connection to a gateway. After an error it stays closed.
//
// nsqjs encodes the commands. Its connections are not used, because they send the secret whether or not TLS has begun.
const { once } = require('node:events')
const net = require('node:net')
const { hostname } = require('node:os')
const tls = require('node:tls')
const FrameBuffer = require('nsqjs/lib/framebuffer')
const wire = require('nsqjs/lib/wire')
const { ATTEMPT_MS } = require('./cluster')
const { QueueFull, Refused, textOf } = require('./errors')

// Times are counted in ticks. A blocked event loop misses them, and so does not blame the gateway.
const TICK_MS = 250
// A command that comes within this time of the last write may wait for the next turn of the event loop.
const GATHER_MS = 1
// A link that is slower counts as dead.
const BYTES_PER_MS_MIN = 32

// The requests that are sent and not answered. One is sent whatever its size.
const SENT_MAX = 1024
const SENT_BYTES_MAX = 1 << 20
const FRAME_BYTES_MAX = 1 << 30

// Every gateway would give the same answer.
const REFUSAL = /^(E_BAD_|E_INVALID|E_UNAUTHORIZED|E_AUTH_(?!FAILED .*no auth server has answered))/
// A full disk concerns only one node.
const FULL_QUEUE = /^E_.?PUB_FAILED .*(?<!-max-disk-bytes) is full$/
// These say that a job is no longer ours.
const LATE_ANSWER = /^E_(FIN|REQ|TOUCH)_FAILED/

// A command that gets an answer.
class Request {
  waitsSince = performance.now()
  timesSent = 0
  size = 0
  /** @type {(error: Error | null) => void} */
  end = () => {}
  /** @type {Promise<void>} */
  answer = new Promise((resolve, reject) => (this.end = (error) => (error ? reject(error) : resolve())))

  /** @param {() => Buffer} encode It is called only when the command is sent, so that a waiting one takes no copy. */
  constructor(encode, topic = '') {
    this.encode = encode
    this.topic = topic
  }
}

/** @param {Error} error @param {Request[]} unanswered */
function failAll(error, unanswered) {
  for (const request of unanswered) request.end(error)
}

class Connection {
  /** @type {(content: Buffer) => void} */
  onMessage = () => {}
  /** @type {(text: string) => void} */
  onLateAnswer = () => {}
  onTick = () => {}
  onClose = failAll
  /** Why it is closed. @type {Error | null} */
  error = null
  hasOpened = false
  isClosing = false
  creditMax = 0
  jobTimeoutMs = 0
  confirmedAt = 0
  // The time since anything has come, and since an answer has come that was waited for.
  silentMs = 0
  #stalledMs = 0

  #socket = new net.Socket()
  #frames = new FrameBuffer()
  /** @type {(content: Buffer) => void} */
  #onHandshakeAnswer = () => {}
  /** Those before `#waitingFrom` have been taken. @type {Request[]} */
  #waiting = []
  #waitingFrom = 0
  /** A gateway answers in the order of the commands. @type {Request[]} */
  #sent = []
  #sentBytes = 0
  #willSend = false
  #flushedAt = 0
  #timer

  /**
   * Connects in the background, after the pause.
   * @param {import('./cluster').Cluster} cluster
   * @param {import('./cluster').Gateway} gateway
   */
  constructor(cluster, gateway, pauseMs = 0) {
    this.gateway = gateway
    this.#timer = setTimeout(() => {
      this.#timer = setInterval(() => this.#tick(), TICK_MS)
      this.#open(cluster).catch((error) => this.close(error))
    }, pauseMs)
  }

  /** @param {Request} request */
  submit(request) {
    this.#waiting.push(request)
    if (!this.#sent.length) {
      this.#sendWaiting()
    } else if (!this.#willSend) {
      // Those of one turn share a system call.
      this.#willSend = true
      process.nextTick(() => this.#sendWaiting())
    }
  }

  /** Sends a command, and waits for its answer. @param {Buffer} command */
  async request(command) {
    if (this.error) throw this.error
    const request = new Request(() => command)
    this.submit(request)
    await request.answer
  }

  /** @param {Buffer} command */
  send(command) {
    if (this.#socket.writable) this.#socket.write(command)
    this.#flush()
  }

  /** Lets commands that follow each other quickly share a system call. @param {Buffer} command */
  sendSoon(command) {
    if (performance.now() - this.#flushedAt > GATHER_MS || !this.#socket.writable) {
      this.send(command)
      return
    }
    if (!this.#socket.writableCorked) {
      this.#socket.cork()
      setImmediate(() => this.#flush())
    }
    this.#socket.write(command)
  }

  /** Resolves when the gateway has read all that was sent. */
  async end() {
    if (this.error) return
    const closed = once(this.#socket.end(), 'close', { signal: AbortSignal.timeout(ATTEMPT_MS) })
    await closed.catch(() => this.close())
  }

  closeWhenAnswered() {
    this.isClosing = true
    if (!this.#sent.length && !this.#waiting.length) this.close()
  }

  close(error = new Error('the connection is closed')) {
    if (this.error) return
    this.error = error
    clearTimeout(this.#timer)
    this.#socket.destroy()
    this.onClose(error, [...this.#sent.splice(0), ...this.#waiting.splice(0).slice(this.#waitingFrom)])
  }

  /** @param {import('./cluster').Cluster} cluster */
  async #open(cluster) {
    const { host, tcpPort } = this.gateway
    this.#use(net.connect({ host, port: tcpPort, noDelay: true }))
    const offer = JSON.parse(String(await this.#exchange(greeting(cluster))))
    if (cluster.tls && !offer.tls_v1) throw new Error('the gateway offers no TLS, which a CA file needs')
    if (offer.auth_required && !cluster.secret) throw new Refused('E_AUTH_FIRST the gateway needs a secret')
    if (offer.tls_v1) {
      const socket = this.#socket.removeAllListeners('data')
      this.#use(tls.connect({ socket, host, servername: net.isIP(host) ? undefined : host, ...cluster.tls }))
      await this.#exchange()
    }
    if (offer.auth_required) await this.#exchange(wire.auth(cluster.secretFor(this.#socket)))
    this.creditMax = offer.max_rdy_count
    this.jobTimeoutMs = offer.msg_timeout
    this.hasOpened = true
    this.#stalledMs = 0
    this.#sendWaiting()
  }

  /** @param {net.Socket} socket */
  #use(socket) {
    this.#socket = socket
    this.#frames = new FrameBuffer()
    socket.on('data', (/** @type {Buffer} */ data) => this.#read(data))
    socket.on('error', (error) => this.close(new Error(textOf(error))))
    socket.on('close', () => this.close())
  }

  /** A step of the handshake. @param {Buffer} [command] @returns {Promise<Buffer>} */
  #exchange(command) {
    if (command) this.send(command)
    return new Promise((resolve) => (this.#onHandshakeAnswer = resolve))
  }

  #flush() {
    this.#socket.uncork()
    this.#flushedAt = performance.now()
  }

  #tick() {
    this.silentMs += TICK_MS
    this.#stalledMs = this.#sent.length || !this.hasOpened ? this.#stalledMs + TICK_MS : 0
    const limitMs = ATTEMPT_MS + (this.#sent[0]?.size ?? 0) / BYTES_PER_MS_MIN
    if (this.#stalledMs > limitMs) this.close(new Error('no answer in time'))
    else this.onTick()
  }

  #sendWaiting() {
    this.#willSend = false
    if (!this.hasOpened) return
    const commands = []
    const hasRoom = () => this.#sent.length < SENT_MAX && this.#sentBytes < SENT_BYTES_MAX
    while (this.#waitingFrom < this.#waiting.length && hasRoom()) {
      const request = this.#waiting[this.#waitingFrom++]
      const command = request.encode()
      request.size = command.length
      request.timesSent += 1
      commands.push(command)
      this.#sent.push(request)
      this.#sentBytes += request.size
    }
    // `shift` would move the whole of a long array each time.
    if (this.#waitingFrom * 2 >= this.#waiting.length) {
      this.#waiting = this.#waiting.slice(this.#waitingFrom)
      this.#waitingFrom = 0
    }
    if (!commands.length || !this.#socket.writable) return
    // A corked socket writes them together, without another copy of their bodies.
    this.#socket.cork()
    for (const command of commands) this.#socket.write(command)
    this.#socket.uncork()
  }

  /** @param {Buffer} data */
  #read(data) {
    this.silentMs = 0
    this.#frames.consume(data)
    for (let frame = this.#nextFrame(); frame; frame = this.#nextFrame()) {
      const [kind, content] = frame
      if (kind === wire.FRAME_TYPE_MESSAGE) this.onMessage(content)
      else if (kind === wire.FRAME_TYPE_ERROR) this.#receiveError(String(content))
      else if (String(content) === '_heartbeat_') this.send(wire.nop())
      else if (this.hasOpened) this.#answer(null)
      else this.#onHandshakeAnswer(content)
    }
    this.#sendWaiting()
    if (this.isClosing) this.closeWhenAnswered()
  }

  /** @returns {[number, Buffer] | undefined} */
  #nextFrame() {
    const size = this.#frames.frameSize(0)
    if (size < 8 || size > FRAME_BYTES_MAX) this.close(new Error("the server does not speak NSQ's protocol"))
    return this.error ? undefined : this.#frames.nextFrame()
  }

  /** @param {string} text */
  #receiveError(text) {
    if (LATE_ANSWER.test(text)) {
      this.onLateAnswer(text)
    } else if (FULL_QUEUE.test(text)) {
      this.#answer(new QueueFull(text))
    } else if (REFUSAL.test(text)) {
      this.#answer(new Refused(text))
      this.close(new Refused(text))
    } else {
      this.close(new Error(text))
    }
  }

  /** @param {Error | null} error */
  #answer(error) {
    const request = this.#sent.shift()
    if (!request) return
    this.#sentBytes -= request.size
    this.#stalledMs = 0
    this.confirmedAt = performance.now()
    request.end(error)
  }
}

/**
 * Leaves the heartbeats and the timeout of jobs to the gateway, so a handler may block as long as with nsqjs.
 * @param {import('./cluster').Cluster} cluster
 */
function greeting(cluster) {
  const settings = JSON.stringify({
    client_id: hostname().split('.')[0],
    hostname: hostname(),
    user_agent: 'grapevine-node',
    feature_negotiation: true,
    precise_errors: true,
    tls_v1: Boolean(cluster.tls || cluster.secret),
  })
  // nsqjs's `identify` refuses the keys that it does not know.
  const size = Buffer.alloc(4)
  size.writeUInt32BE(Buffer.byteLength(settings))
  return Buffer.concat([Buffer.from(`${wire.MAGIC_V2}IDENTIFY\n`), size, Buffer.from(settings)])
}

exports.TICK_MS = TICK_MS
exports.Connection = Connection
exports.Request = Request
exports.failAll = failAll
