// The page's address names the jobs that it shows: "#a" one job, "#a,b,c/b" three with b in detail.

export const MAX_COMPARED = 12;

export const addressOf = (ids, selected = ids[0]) => `#${ids.join(",")}${ids.length > 1 ? `/${selected}` : ""}`;

export function readAddress() {
  const [list, selected] = location.hash.slice(1).replace(/%2[cf]/gi, decodeURIComponent).split("/"); // chats encode them
  const ids = [...new Set(list.split(",").filter(Boolean))].slice(0, MAX_COMPARED);
  return { ids, selected: ids.includes(selected) ? selected : ids[0] };
}
