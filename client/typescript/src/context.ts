// Finds the transaction function that the running code belongs to, so that its stray writes are refused.
//
// Only `AsyncLocalStorage` follows a function across an `await`. It is looked up and not imported, since some
// edge runtimes have no `node:` modules. There, a function is followed up to its first `await`.

/** Timers and sockets that a function opens keep this alive, so it must not refer to the transaction. */
export interface Running {
  isOpen: boolean;
  /** The names of the locks whose functions it is within. A name is emptied when its function ends. */
  locks?: { name: string }[];
}

export interface Context {
  run<T>(running: Running, callback: () => T): T;
  getStore(): Running | undefined;
}

interface Runtime {
  process?: { getBuiltinModule?(id: string): { AsyncLocalStorage: new () => Context } | undefined };
}

export function createContext(): Context {
  const hooks = (globalThis as Runtime).process?.getBuiltinModule?.("node:async_hooks");
  return hooks ? new hooks.AsyncLocalStorage() : synchronousContext();
}

function synchronousContext(): Context {
  let current: Running | undefined;
  return {
    getStore: () => current,
    run(running, callback) {
      current = running;
      try {
        return callback();
      } finally {
        current = undefined;
      }
    },
  };
}
