// The client of Godwit's JSON API. It uses only what web runtimes have in common.

export { connect } from "./client.js";
export type { Client, Collection, ConnectOptions, Entity, EntityLocation, Page } from "./client.js";
export { GodwitError } from "./errors.js";
export type { Reason } from "./errors.js";
export type { Keys, ReadOptions, ScanOptions, WriteOptions } from "./keys.js";
export type { Lock, LockOptions } from "./lock.js";
export type { Batch, Change, WatchOptions } from "./stream.js";
export type { PendingKey, Transaction, TransactionEntity, TransactionKeys } from "./transaction.js";
export type { CallOptions, Fetch, FetchInit, FetchResponse } from "./transport.js";
export { text } from "./values.js";
export type { Bounds, Bytes, Pair, Selection } from "./values.js";
