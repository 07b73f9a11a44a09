// Request ids. A lane is a series of writes, one at a time, of which a shard keeps only the last id.

export class Lanes {
  readonly #idle: { name: string; number: number }[] = [];

  /** Runs `write` with a new id. */
  async withId<T>(write: (id: string) => Promise<T>): Promise<T> {
    const { name, number } = this.#idle.pop() ?? { name: crypto.randomUUID(), number: 0 };
    // The last part tells apart processes that were restored from one image. A failure ends the lane.
    const result = await write(`godwit-lane/${name}/${number}/${crypto.randomUUID()}`);
    this.#idle.push({ name, number: number + 1 });
    return result;
  }
}
