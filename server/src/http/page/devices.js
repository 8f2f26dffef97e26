// Shows the connected devices and the heaviest users. page.js announces the status.
import { by, replace } from "./dom.js";
import { table } from "./table.js";

document.addEventListener("devices", ({ detail: { devices, heaviest_users: users } }) => {
  by("devices").hidden = devices === 0 && users.length === 0;
  by("connected").textContent = `${devices.toLocaleString()} connected to this node.${users.length ? " Its heaviest users:" : ""}`;
  const row = (user) => ({
    user: user.user,
    connections: user.connections.toLocaleString(),
    documents: user.documents.toLocaleString(),
    "stored-bytes": user.stored_bytes.toLocaleString(),
    "buffer-bytes": user.buffer_bytes.toLocaleString(),
  });
  replace(by("users"), table(users.map(row)));
});
