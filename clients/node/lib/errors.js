// What a handler may throw, and what the package throws.

class Hopeless extends Error {
  name = 'Hopeless'
}

class RetryAfter extends Error {
  name = 'RetryAfter'

  /** @param {number} delayMs */
  constructor(delayMs) {
    if (!Number.isFinite(delayMs)) throw new TypeError('the delay must be a number of milliseconds')
    super(`it asks for a delay of ${delayMs} ms`)
    this.delayMs = delayMs
  }
}

class Refused extends Error {
  name = 'Refused'
}

class Unavailable extends Error {
  name = 'Unavailable'
}

class QueueFull extends Unavailable {
  name = 'QueueFull'
}

/** @param {unknown} error */
function textOf(error) {
  // If a host has several addresses, Node has an error for each, and no message.
  if (error instanceof AggregateError && !error.message) return error.errors.join(', ')
  return error instanceof Error ? error.message : String(error)
}

exports.Hopeless = Hopeless
exports.QueueFull = QueueFull
exports.Refused = Refused
exports.RetryAfter = RetryAfter
exports.Unavailable = Unavailable
exports.textOf = textOf
