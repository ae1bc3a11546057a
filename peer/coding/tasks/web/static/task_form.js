// Limits the task form to the combinations that a machine offers. Each option of the field `target`
// lists the methods and engines of its machines. The server checks the same.
const update = () => {
  const { target, method, engine, agent } = document.getElementById("task-form").elements;
  const offers = JSON.parse(target.selectedOptions[0].dataset.offers);
  const limit = (select, isOffered) => {
    for (const option of select.options) option.disabled = Boolean(option.value) && !isOffered(option.value);
    // A choice is never changed silently, and the browser does not submit a disabled option.
    select.setCustomValidity(select.selectedOptions[0].disabled ? "The chosen machine does not offer this. Choose another." : "");
  };
  const withMethod = (name) => offers.filter((offer) => !name || offer.methods.includes(name));
  limit(method, (name) => withMethod(name).length);
  limit(engine, (name) => withMethod(method.value).some((offer) => offer.engines.includes(name)));
  agent.disabled = "plain" in method.selectedOptions[0].dataset;
};

for (const type of ["change", "morphed"]) document.addEventListener(type, update);
document.addEventListener("invalid", ({ target }) => target.closest("details")?.setAttribute("open", ""), true);
update();
