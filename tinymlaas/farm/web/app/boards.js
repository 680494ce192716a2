// The choice of boards: a search in the list, and what the farm takes the same words as.

import { MAX_COMPARED } from "./address.js";
import { get } from "./api.js";
import { $, element, fill, setFile, text } from "./dom.js";
import { hint } from "./hints.js";

const TYPING_MS = 150;
const OVERRIDES = ["clock", "flash_size", "ram_size"];
export const BOARD_FIELDS = ["board", "device", ...OVERRIDES];
// These head the list, in this order.
const COMMON = [
  "nano33ble-sense", "esp32-s3-devkitc-1", "rpi-pico", "rpi-pico2", "nucleo-l4r5zi", "nucleo-f446re",
  "esp32-devkitc", "xiao-nrf52840", "teensy41", "arduino-uno",
];
let boards = [];
let added = []; // the boards to compare, besides the one that is chosen in the list
let picked = false; // the user has chosen from the list since the search changed
let turn = 0; // rises with each change, so that a late answer of the farm is dropped
let updated = Promise.resolve();
let lookUpState = "ended"; // or "running", or "failed"

export const boardNamed = (name) => boards.find((each) => each.name === name);

// Bytes of one kind of memory, "flash" or "ram"; 0 for a board without a memory map.
export const capacity = (board, kind) =>
  (board?.memory ?? []).filter((each) => each.kind === kind).reduce((sum, each) => sum + each.length, 0);

// People write NUCLEO_L4R5ZI, nucleo-l4r5zi or nucleol4r5zi.
const plain = (words) => words.toLowerCase().replace(/[^\p{L}\p{N}+]/gu, "");

function matching(query) {
  const words = query.split(/\s+/).map(plain);
  return boards.filter((board) => {
    const facts = [board.name, board.title, board.vendor, board.mcu, board.core, board.accelerator ?? ""].map(plain);
    return words.every((word) => facts.some((fact) => fact.includes(word)));
  });
}

function formatSize(bytes) {
  const [size, unit] = [[2 ** 30, "GiB"], [2 ** 20, "MiB"]].find(([each]) => bytes % each === 0) ?? [1024, "KiB"];
  return `${(bytes / size).toLocaleString("en", { maximumFractionDigits: 1 })} ${unit}`;
}

export function factsOf(board, { withClock = true } = {}) {
  const memory = (kind, name) => capacity(board, kind) && `${formatSize(capacity(board, kind))} ${name}`;
  const hasCore = !board.accelerator || !["host", "custom"].includes(board.core); // an FPGA has none
  const clock = withClock && board.clock_hz && `${board.clock_hz / 1e6} MHz`;
  return [hasCore && board.core, board.accelerator, clock, memory("flash", "flash"), memory("ram", "RAM")].filter(Boolean).join(", ");
}

const radios = () => [...$("board").elements];
const checkedRadio = () => radios().find((each) => each.checked);
const checkedName = () => checkedRadio()?.value ?? "";

// Radio buttons, because browsers cut the options of a <select> to one line.
function row(board, value, checked) {
  const radio = Object.assign(element("input"), { type: "radio", name: "listed-board", value, checked });
  return element("label", "", radio, element("span", "", text(board.title), element("small", "", factsOf(board, { withClock: false }))));
}

function drawList(groups) {
  const hadFocus = $("board").contains(document.activeElement);
  $("board").replaceChildren(...groups.filter(([, rows]) => rows.length).flatMap(([heading, rows]) => [element("p", "", heading), ...rows]));
  const checked = checkedRadio();
  $("board").scrollTop = checked ? checked.parentElement.offsetTop - $("board").clientHeight / 3 : 0;
  if (hadFocus) (checked ?? radios()[0])?.focus();
}

const say = (...lines) => fill($("board-facts"), ...lines.map((line) => element("p", "", line)));

function describe(board = boardNamed(checkedName()), notes = []) {
  if (board) say(factsOf(board), ...notes.map((note) => hint(note)));
  else if (radios().length) say(`Choose one of ${radios().length} boards.`);
  else say("No board matches.", ...notes.map((note) => hint(note)));
}

// Lists the boards that match. `meant` is what the farm takes `query` as, and is chosen: the only
// match for ATmega128 is an ATmega1284P. Else one is chosen that is named in full or is the only one.
function list(query, meant) {
  const listed = meant && boards.find((board) => board.name === meant.name && board.mcu === meant.mcu);
  const found = [...new Set([...(listed ? [listed] : []), ...matching(query)])];
  const named = found.find((board) => plain(board.name) === plain(query));
  const chosen = meant ? listed : (named ?? (found.length === 1 ? found[0] : boardNamed(checkedName())));
  const rows = (some) => some.map((board) => row(board, board.name, board === chosen));
  const others = found.filter((board) => !COMMON.includes(board.name));
  const vendors = [...new Set(others.map((board) => board.vendor))].sort();
  drawList([
    ["Chip", meant && !listed ? [row(meant, query, true)] : []],
    ["Common boards", rows(COMMON.map(boardNamed).filter((board) => found.includes(board)))],
    ...vendors.map((vendor) => [vendor === "any" ? "Other targets" : vendor, rows(others.filter((board) => board.vendor === vendor))]),
  ]);
}

const readOverrides = () => OVERRIDES.map((id) => [id, $(id).value.trim()]).filter(([, value]) => value);

async function askFarm(query, mine) {
  const overrides = readOverrides();
  const lookUp = async (board) => {
    if (!board || (boardNamed(board) && !overrides.length)) return { boards: [] };
    await new Promise((resolve) => setTimeout(resolve, TYPING_MS));
    return mine === turn ? get(`boards?${new URLSearchParams([["board", board], ...overrides])}`) : { boards: [] };
  };
  let answer = await lookUp(picked ? checkedName() : query);
  if (mine !== turn) return;
  if (!picked && answer.boards.length) list(query, answer.boards[0]);
  const chosen = checkedName();
  if (!picked && !answer.boards.length && chosen) answer = await lookUp(chosen);
  if (mine !== turn) return;
  if (chosen && !answer.boards.length && answer.notes) say(...answer.notes.map((note) => hint(note)));
  else describe(answer.boards[0], answer.notes);
}

function update() {
  const mine = ++turn;
  const query = $("board-search").value.trim();
  const [profile] = $("device").files;
  $("board").disabled = Boolean(profile);
  if (!picked) list(query);
  lookUpState = profile ? "ended" : "running";
  if (profile) return say(`The board is that of ${profile.name}. Search to choose another.`);
  describe();
  updated = askFarm(query, mine).then(
    () => mine === turn && (lookUpState = "ended"),
    (error) => {
      if (mine !== turn) return;
      lookUpState = error.retryable ? "failed" : "ended";
      say(hint(error.message, { isRefusal: true }));
    },
  );
}

function search(profile) {
  picked = false;
  setFile($("device"), profile);
  update();
}

function pick() {
  picked = true;
  update();
}

// Resolves when the list shows what the farm makes of the search.
export async function awaitBoard() {
  if (lookUpState === "failed") update();
  await Promise.all(added.map((board) => board.lookUp));
  for (let awaited; awaited !== updated; ) await (awaited = updated);
}

export function listBoards(all) {
  boards = all;
  update();
}

// `profile` is a file that takes the place of a board's name.
export function chooseBoard(name, profile) {
  $("board-search").value = name;
  $("board").replaceChildren();
  search(profile);
}

// A clock and sizes describe the former board, and stay only if `name` adds memory to that.
export function suggestBoard(name) {
  if (!name.includes("+")) for (const id of OVERRIDES) $(id).value = "";
  chooseBoard(name);
}

// What `restoreBoards` needs, besides the values of the form's controls.
export const saveBoards = () => ({ added, query: picked ? checkedName() : $("board-search").value, profile: $("device").files[0] });

export function restoreBoards(saved) {
  setAdded(saved.added);
  chooseBoard(saved.query, saved.profile);
}

// Returns the clock and sizes with which the farm makes a job's `device` of its name, or null.
export async function findOverrides(device) {
  const lookUp = async (overrides) => (await get(`boards?${new URLSearchParams({ board: device.name, ...overrides })}`)).boards[0];
  const settingsOf = (board) => ({ clock: board?.clock_hz, flash_size: capacity(board, "flash"), ram_size: capacity(board, "ram") });
  const write = (id, value) => (id === "clock" ? `${value / 1e6}MHz` : value % 1024 ? `${value}` : `${value / 1024}k`);
  const usual = settingsOf(await lookUp({}));
  const changes = Object.entries(settingsOf(device)).filter(([id, value]) => value && value !== usual[id]);
  const overrides = Object.fromEntries(changes.map(([id, value]) => [id, write(id, value)]));
  return JSON.stringify(await lookUp(overrides)) === JSON.stringify(device) ? overrides : null;
}

// Shows a job's `device` as a board with its `overrides`, or without these as a profile.
export function chooseDevice(device, overrides) {
  for (const id of OVERRIDES) $(id).value = overrides?.[id] ?? "";
  $("chip").open ||= !overrides || readOverrides().length > 0;
  if (overrides) return chooseBoard(device.name);
  chooseBoard("", new File([JSON.stringify(device)], `${device.name}.json`, { lastModified: 0 }));
  $("board-facts").prepend(element("p", "", factsOf(device)));
}

const withTitle = (fields) => ({ title: fields.map(([, value]) => value.name ?? boardNamed(value)?.title ?? value).join(" "), fields });
const withoutRepeats = (all) => all.filter((board, index) => all.findLastIndex((each) => each.title === board.title) === index);

// Returns a title and the API's fields for each board that gets a job.
export function chosenBoards() {
  const [profile] = $("device").files;
  if (!profile && !checkedName()) return added;
  return withoutRepeats([...added, withTitle([profile ? ["device", profile] : ["board", checkedName()], ...readOverrides()])]);
}

function setAdded(all) {
  added = all;
  $("added-boards").replaceChildren(...added.map((board) => {
    const remove = Object.assign(element("button", "plain", "Remove"), { type: "button", ariaLabel: `Remove ${board.title}` });
    remove.onclick = () => {
      setAdded(added.filter((each) => each !== board));
      $("board-search").focus();
    };
    return element("li", "", text(board.title), remove);
  }));
}

export function clearBoards() {
  setAdded([]);
  chooseBoard("");
}

// Adds the board that is still being looked up, under the words of the search until the farm answers.
// If the farm does not answer, these words stay: a job takes them too.
function addSearchedBoard(query) {
  const overrides = readOverrides();
  const match = checkedName();
  const board = withTitle([["board", query], ...overrides]);
  const settle = ({ boards: [meant] }) => {
    const isListed = meant && boardNamed(meant.name)?.mcu === meant.mcu;
    const name = isListed ? meant.name : meant ? query : match;
    const settled = name ? [withTitle([["board", name], ...overrides])] : [];
    setAdded(withoutRepeats(added.flatMap((each) => (each === board ? settled : [each]))));
    return Boolean(name);
  };
  board.lookUp = get(`boards?${new URLSearchParams(board.fields)}`).then(settle, () => true);
  setAdded([...added, board]);
  return board.lookUp;
}

// Keeps the chosen board with its clock and memory, and at once empties the fields for the next one.
export async function addBoard() {
  if (chosenBoards().length >= MAX_COMPARED) throw new Error(`board: at most ${MAX_COMPARED} can be compared at a time`);
  const query = $("board-search").value.trim();
  const isOpen = query && !picked && !boardNamed(query) && lookUpState !== "ended";
  const unclear = new Error(`board: “${query}” is not one board, so choose it from the list`);
  if (query && !isOpen && !checkedName() && !$("device").files.length) throw unclear;
  if (!isOpen) setAdded(chosenBoards());
  const isAdded = !isOpen || addSearchedBoard(query);
  for (const id of OVERRIDES) $(id).value = "";
  chooseBoard("");
  if (!(await isAdded)) throw unclear;
}

$("board").onchange = pick;
$("chip").oninput = update;
$("board-search").oninput = () => search();
$("board-search").onkeydown = (event) => {
  if (event.key !== "ArrowDown" || !radios().length || $("board").disabled) return;
  event.preventDefault();
  const radio = checkedRadio() ?? radios()[0];
  radio.checked = true;
  radio.focus();
  pick();
};
