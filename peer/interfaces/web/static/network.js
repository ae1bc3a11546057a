// Follow /network#NAME to the member's row. The server never sees the fragment, so a member on
// another page of the list is requested by name.

function showMember() {
  const name = location.hash.slice(1);
  const target = document.getElementById(name);
  if (target?.matches(".member")) {
    target.open = true;
  } else if (/^[\w.-]+$/.test(name) && !target) {
    const query = new URLSearchParams({ member: name });
    if (new URLSearchParams(location.search).get("member") !== name) {
      location.replace(`/network?${query}#${name}`);
    }
  }
}

addEventListener("hashchange", showMember);
showMember();
