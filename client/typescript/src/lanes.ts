// Request ids. A lane is a series of writes, one at a time, of which a shard keeps only the last id.

/** Most short programs never ask whether the cluster has lanes, and the others do again until it has. */
const WRITES_PER_QUESTION = 256;

export class Lanes {
  readonly #idle: { name: string; number: number }[] = [];
  #plainWrites = 0;

  /** Runs `write` with a new id. `ask` must not fail, and nothing waits for it. */
  async withId<T>(areKnown: boolean, ask: () => void, write: (id: string) => Promise<T>): Promise<T> {
    if (!areKnown) {
      if (++this.#plainWrites % WRITES_PER_QUESTION === 0) ask();
      return write(crypto.randomUUID());
    }
    const { name, number } = this.#idle.pop() ?? { name: crypto.randomUUID(), number: 0 };
    // The last part tells apart processes that were restored from one image. A failure ends the lane.
    const result = await write(`godwit-lane/${name}/${number}/${crypto.randomUUID()}`);
    this.#idle.push({ name, number: number + 1 });
    return result;
  }
}
