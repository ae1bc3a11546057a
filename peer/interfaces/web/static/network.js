// Follow /network#peer-NAME to the member's row. The server never sees the fragment, so a member
// on another page of the list is requested by name.

function showMember() {
  const name = location.hash.match(/^#peer-([\w.-]+)$/)?.[1];
  if (!name) return;
  const target = document.getElementById(`peer-${name}`);
  if (target) {
    target.open = true;
  } else {
    const query = new URLSearchParams({ member: name });
    if (new URLSearchParams(location.search).get("member") !== name) {
      location.replace(`/network?${query}#peer-${name}`);
    }
  }
}

addEventListener("hashchange", showMember);
showMember();
