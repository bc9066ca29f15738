// Makes the command of a publish.
const { isAnyArrayBuffer } = require('node:util').types
const wire = require('nsqjs/lib/wire')
const { isName } = require('./cluster')
const { Refused, textOf } = require('./errors')

// In characters. A gateway closes the connection at a line of 16 KiB, and does not say why.
const KEY_AND_ID_MAX = 4000

/**
 * Refuses what it can, because a gateway's refusal closes the connection of all publishes.
 * @param {string} topic
 * @param {unknown} body
 * @param {import('../types').PublishOptions} options
 * @returns {() => Buffer}
 */
function publishCommand(topic, body, options) {
  if (typeof options !== 'object') throw new Refused('E_INVALID the options must be an object')
  const delayMs = options.delayMs ?? 0
  const key = options.key ?? ''
  const id = options.id ?? ''
  const bodies = (Array.isArray(body) ? Array.from(body) : [body]).map(bytesOf)
  if (!isName(topic)) throw new Refused(`E_BAD_TOPIC "${topic}" is not a valid name`)
  if (!bodies.length || bodies.some((bytes) => !bytes.length)) throw new Refused('E_BAD_MESSAGE the body is empty')
  if (/[\x00-\x20]/.test(`${key}${id}`)) {
    throw new Refused('E_INVALID a key or an id must have no space or control character')
  }
  if (`${key}${id}`.length > KEY_AND_ID_MAX) throw new Refused('E_INVALID the key or the id is too long')
  if (!Number.isFinite(Number(delayMs))) throw new Refused(`E_INVALID ${delayMs} is no delay`)
  let words = ''
  if (key !== '') words += ` key=${key}`
  if (id !== '') words += ` id=${id}`
  if (Array.isArray(body) && (words || delayMs > 0)) throw new Refused('E_INVALID a batch takes no options')
  if (bodies.length > 1) return () => wire.mpub(topic, bodies)
  // nsqjs has no argument for the key and the id, but sends the last word of the line unchecked.
  if (delayMs > 0) return () => wire.dpub(topic, bodies[0], `${Math.ceil(delayMs)}${words}`)
  return () => wire.pub(topic + words, bodies[0])
}

/** Bytes are copied, because the caller may change them while the publish waits. @param {unknown} body */
function bytesOf(body) {
  if (body === undefined || body === null) return ''
  if (typeof body === 'string') {
    if (!body.isWellFormed()) throw new Refused('E_BAD_MESSAGE the text has half a character')
    return body
  }
  if (isAnyArrayBuffer(body)) return Buffer.from(new Uint8Array(body))
  if (ArrayBuffer.isView(body)) return Buffer.from(new Uint8Array(body.buffer, body.byteOffset, body.byteLength))
  try {
    return JSON.stringify(body, unlessLost) ?? ''
  } catch (error) {
    throw new Refused(`E_BAD_MESSAGE the body cannot be JSON: ${textOf(error)}`)
  }
}

/** JSON has nothing of what a Blob, a Map, a Promise or a stream holds. @param {string} _ @param {unknown} value */
function unlessLost(_, value) {
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return value
  const isPlain = Object.prototype.toString.call(value) === '[object Object]' && !(Symbol.asyncIterator in value)
  if (!isPlain) throw new TypeError(`the content of a ${value.constructor?.name} would be lost`)
  return value
}

exports.publishCommand = publishCommand
