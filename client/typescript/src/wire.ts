// The part of store.proto that the client uses, in protobuf's JSON form. A test compares the two.
// Bytes are base64, and 64-bit numbers are decimal strings.

export interface KeyValue { key: string; value: string; expiresAtMs: string }
export interface ReadOptions { mode?: string; maxStalenessMs?: number }
export interface Range { prefix: string; start?: string; end?: string }
export interface Scan extends Range { limit?: number; reverse?: boolean; countOnly?: boolean }
export interface Page { pairs: KeyValue[]; next: string; count: string }
export interface Put { key: string; value: string; ttlMs?: string }
export interface Add { key: string; delta: string; ttlMs?: string }
export interface Append { prefix: string; value: string; ttlMs?: string }
export interface HeldLock { name: string; token: string }
export interface Location { id: string; region: string; pinned: boolean }

export interface Read { entity: string; get?: { key: string }; scan?: Scan }
export interface ReadResult extends Page { proof: string }
export interface Write {
  entity: string;
  put?: Put;
  add?: Add;
  append?: Append;
  delete?: { key: string };
  deleteRange?: Range;
  destroy?: boolean;
}
export interface Event { type: string; pair: KeyValue }
export interface Gap { region: string; start: string; end: string }
export interface Changes<E = Event> {
  events: E[];
  resumeToken: string;
  fragment: boolean;
  reset: boolean;
  synced: boolean;
}

interface Attempt { writes?: Write[]; ticket: string; passiveEntities?: string[] }
interface Position { resumeToken?: string; fromStart?: boolean }
interface Once { requestId?: string }
interface Named { entity: string }
interface InEntity extends Named { passive?: boolean }
interface Mode { read?: ReadOptions }
type Empty = Record<never, never>;

/** Each method's request and response. */
export interface Calls {
  Get: [{ key: string } & Mode, { pair?: KeyValue }];
  Put: [Put & Once, Empty];
  Add: [Add & Once, { value: string }];
  Append: [Append & Once, { key: string }];
  Delete: [{ key: string } & Once, { existed: boolean }];
  Scan: [Scan & Mode & { returnSnapshot?: boolean; snapshot?: string }, Page & { snapshot: string }];
  Read: [Attempt & { reads?: Read[] }, { results: ReadResult[]; ticket: string }];
  Commit: [
    Attempt & Once & { proofs: string[]; locks: HeldLock[] },
    { committed: boolean; appendedKeys: string[]; ticket: string },
  ];
  Lock: [
    { name: string; ttlMs: string; waitMs?: string } & Once,
    { acquired: boolean; token: string; remainingMs: string },
  ];
  LockKeepAlive: [HeldLock, Empty];
  Unlock: [HeldLock & Once, { released: boolean }];
  EntityGet: [InEntity & { key: string } & Mode, { pair?: KeyValue }];
  EntityPut: [InEntity & Put & Once, Empty];
  EntityAdd: [InEntity & Add & Once, { value: string }];
  EntityAppend: [InEntity & Append & Once, { key: string }];
  EntityDelete: [InEntity & { key: string } & Once, { existed: boolean }];
  EntityScan: [InEntity & Scan & Mode, Page & { resumeToken: string }];
  EntityCreate: [Named & Once, { existed: boolean }];
  EntityDestroy: [Named & Once, { existed: boolean }];
  EntityLocate: [Named, { location?: Location }];
  EntityMove: [Named & Once & { region: string }, Empty];
  EntityPin: [Named & Once & { region?: string }, Empty];
  EntityUnpin: [Named & Once, Empty];
  EntityList: [{ collection: string; start: string }, { entities: Location[]; next: string }];
  CollectionCreate: [{ collection: string }, Empty];
  CollectionScan: [
    { collection: string; start: string; returnSnapshot: boolean; snapshot: string },
    { pairs: { id: string; pair: KeyValue }[]; next: string; snapshot: string },
  ];
}

export interface Streams {
  Watch: [{ prefix: string } & Position, Changes];
  EntityChanges: [Named & { prefix: string } & Position, Changes];
  CollectionWatch: [{ collection: string } & Position, Changes<Event & { id: string }> & { lacking: Gap[] }];
}
