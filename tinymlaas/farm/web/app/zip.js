// Packs files into a ZIP archive, as PKWARE's APPNOTE.TXT 6.3.10, section 4.3, describes it.
// A farm takes fewer than 65,535 files, so ZIP64 is not needed.

const MAX_MEMBER_BYTES = 0xfffffffe;
const VERSION = 20;
const UTF8_NAMES = 1 << 11;
const DEFLATED = 8;
const JANUARY_1980 = 0x21; // with a fixed date, the farm recognises files that it has seen
const GZIP_HEADER_BYTES = 10;
const GZIP_TRAILER_BYTES = 8;

const u16 = (value) => [value & 0xff, (value >>> 8) & 0xff];
const u32 = (value) => [...u16(value), ...u16(value >>> 16)];
const record = (...fields) => Uint8Array.from(fields.flat());

// A gzip stream has both things that a member needs: deflated data, then its CRC-32 (RFC 1952).
// Returns null as soon as the data has more than `maxBytes`.
async function deflate(file, maxBytes) {
  const reader = file.stream().pipeThrough(new CompressionStream("gzip")).getReader();
  const pieces = [];
  let size = 0;
  for (let piece; (piece = (await reader.read()).value); ) {
    pieces.push([piece, size]);
    size += piece.length;
    if (size > maxBytes) return reader.cancel().then(() => null);
  }
  const gzip = new Uint8Array(size);
  for (const [piece, offset] of pieces) gzip.set(piece, offset);
  return { data: gzip.subarray(GZIP_HEADER_BYTES, -GZIP_TRAILER_BYTES), crc: [...gzip.subarray(-GZIP_TRAILER_BYTES, -4)] };
}

// Returns a Blob of `entries`, each { path, file }, or null if it would have more than `maxBytes`.
export async function zip(entries, maxBytes) {
  const members = [];
  const directory = [];
  let offset = 0;
  for (const { path, file } of entries.toSorted((a, b) => (a.path < b.path ? -1 : 1))) {
    const packed = file.size <= MAX_MEMBER_BYTES && (await deflate(file, maxBytes - offset));
    if (!packed) return null;
    const name = [...new TextEncoder().encode(path)];
    const facts = [
      u16(VERSION), u16(UTF8_NAMES), u16(DEFLATED), u16(0), u16(JANUARY_1980),
      packed.crc, u32(packed.data.length), u32(file.size), u16(name.length), u16(0),
    ];
    const header = record(u32(0x04034b50), ...facts, name);
    members.push(header, packed.data);
    directory.push(record(u32(0x02014b50), u16(VERSION), ...facts, u16(0), u16(0), u16(0), u32(0), u32(offset), name));
    offset += header.length + packed.data.length;
  }
  const listing = new Blob(directory);
  const count = u16(entries.length);
  const end = record(u32(0x06054b50), u16(0), u16(0), count, count, u32(listing.size), u32(offset), u16(0));
  const archive = new Blob([...members, listing, end]);
  return archive.size > maxBytes ? null : archive;
}
