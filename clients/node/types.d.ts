/// <reference types="node" />

/** The settings that publishers and workers share. Without the variables, the defaults suit `grapevine cluster`. */
export interface ClusterOptions {
  /** Each is HOST, HOST:PORT or HOST:PORT:HTTP_PORT. The default is the list in GATEWAYS, or else 127.0.0.1. */
  gateways?: string[] | string
  /** With it, nothing goes on without TLS. The default is CA_FILE. */
  caFile?: string
  /** For mutual TLS. */
  certFile?: string
  keyFile?: string
  /** The default is the content of SECRET_FILE. */
  secret?: string
  /** Whether a gateway without TLS on another machine gets the secret. ALLOW_UNENCRYPTED_SECRET=1 sets it too. */
  allowUnencryptedSecret?: boolean
  /** How long a publisher repeats a request. The default is a minute. */
  retryMs?: number
  /** The default is `console.error`. */
  log?: (line: string) => void
}

export interface PublishOptions {
  delayMs?: number
  /** The ordering key. */
  key?: string
  /** It serves deduplication, `find` and `cancel`. */
  id?: string
}

/** `paused`: its paused topic holds it back. `not_found`: finished, cancelled, a dead letter, or never published. */
export type JobState = 'waiting' | 'deferred' | 'running' | 'paused' | 'not_found'

export interface JobStatus {
  state: JobState
  attempts: number
  /** The end of its delay, or of its timeout if it is running. */
  due: Date | null
}

/** `unknown`: an attempt got no clear answer. The job may be cancelled, may have run, or may still run. */
export type CancelResult = 'cancelled' | 'running' | 'paused' | 'not_found' | 'unknown'

/** Stays with one gateway until that fails. Concurrent calls may share it. */
export class Publisher {
  constructor(options?: ClusterOptions)
  /**
   * Resolves when the cluster has stored the job. Throws `Refused` or `QueueFull` at once, or `Unavailable` after
   * `retryMs`. An ArrayBuffer and its views are sent as bytes, and another object as JSON. One whose content JSON would
   * lose, such as a Blob or a Map, is refused. An array is a batch of jobs, and takes no options.
   */
  publish(topic: string, body: string | Uint8Array | object, options?: PublishOptions): Promise<void>
  /** Finds a job by the id with which it was published. The topic needs the policy `once`. */
  find(topic: string, channel: string, id: string): Promise<JobStatus>
  /** Cancels a job that no worker has. `Unavailable` means that no gateway has got the request. */
  cancel(topic: string, channel: string, id: string): Promise<CancelResult>
  /** Closes the connection when its publishes are answered, so that the process can end. A later one opens another. */
  close(): void
}

export interface Job {
  readonly body: Buffer
  /** The id of its message, as in logs and dead letters. It is not the id that the publisher has given. */
  readonly id: string
  /** 1 at the first delivery. */
  readonly attempt: number
  /** Aborted when the job is no longer this worker's, or the time to shut down is over. It will be delivered again. */
  readonly signal: AbortSignal
}

/** The job is finished if the handler resolves, rejected if it throws `Hopeless`, and retried after other errors. */
export type Handler = (body: Buffer, job: Job) => unknown

export interface WorkerOptions extends ClusterOptions {
  /** The number of jobs at a time. The default is 1. */
  concurrency?: number
  /** How long the running jobs may go on at a stop. The default is 30 s. */
  shutdownMs?: number
}

export class Worker {
  constructor(topic: string, channel: string, handler: Handler, options?: WorkerOptions)
  /** Works until SIGTERM or SIGINT. Exit afterwards, to end the handlers that have ignored their signal. */
  run(): Promise<void>
  /** Works until the signal is aborted, which several workers may share. Throws `Refused` for a wrong secret. */
  runUntil(stopping: AbortSignal): Promise<void>
}

/** A handler throws this for a job that would fail in the same way at every attempt. */
export class Hopeless extends Error {}

/** A handler throws this to get the job again later. It costs an attempt, and a longer backoff of the policy wins. */
export class RetryAfter extends Error {
  constructor(delayMs: number)
  readonly delayMs: number
}

/** The job, the request or the secret is wrong, so that no repetition would help. */
export class Refused extends Error {}

/** No gateway has confirmed the request in time. It may still have been carried out. */
export class Unavailable extends Error {}

/** The queue has reached a limit of its policy. The job may fit when workers have caught up. */
export class QueueFull extends Unavailable {}
