// Limits the running jobs. The credit is not enough: jobs may be on their way while it moves to another connection.
class Places {
  #free
  /** The oldest is first. @type {Set<() => void>} */
  #waiting = new Set()

  /** @param {number} count */
  constructor(count) {
    this.#free = count
  }

  takeIfFree() {
    if (this.#free === 0) return false
    this.#free -= 1
    return true
  }

  /** Resolves to false if the signal is aborted first. @param {AbortSignal} signal @returns {Promise<boolean>} */
  async take(signal) {
    if (this.takeIfFree()) return true
    return new Promise((resolve) => {
      const grant = () => resolve(true)
      this.#waiting.add(grant)
      signal.addEventListener('abort', () => {
        this.#waiting.delete(grant)
        resolve(false)
      })
    })
  }

  release() {
    const [grant] = this.#waiting
    if (grant) {
      this.#waiting.delete(grant)
      grant()
    } else {
      this.#free += 1
    }
  }
}

exports.Places = Places
