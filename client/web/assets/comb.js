// Lays out and draws honeycombs. A node is drawn as a skep (a straw beehive), with one cell per task.

const ROOT3 = Math.sqrt(3);
const CORNERS = Array.from({ length: 6 }, (_, i) => {
  const angle = (Math.PI / 3) * i + Math.PI / 6;
  return [Math.cos(angle), Math.sin(angle)];
});

/** The colours of the page as a canvas needs them. They change with the colour scheme. */
export const colours = {};

export function readColours() {
  stamps.clear();
  const probe = document.body.appendChild(document.createElement("i"));
  for (const name of ["straw", "coil", "dim", "line", "bad", "honey", "ink", ...Array.from({ length: 12 }, (_, i) => `hue-${i}`)]) {
    probe.style.color = `var(--${name})`;
    colours[name] = getComputedStyle(probe).color;
  }
  probe.remove();
}

/**
 * Returns a comb in the shape of a skep with room for `count` cells: its height, its radius at the top, and the
 * centres of the cells, from the bottom to the top.
 */
export function skep(width, r, count) {
  const [step, rise, edge] = [ROOT3 * r, 1.5 * r, Math.max(3, r * 0.55)];
  const middle = width / 2;
  const lowest = Math.ceil((width * 0.72 - 2 * edge - r / 2) / rise);
  for (let rows = Math.max(1, lowest); ; rows++) {
    const height = rows * rise + r / 2 + 2 * edge;
    const dome = Math.min(height * 0.62, width * 0.55);
    const cells = [];
    for (let row = 0; row < rows; row++) {
      const y = height - edge - r - row * rise;
      const top = y - r * 0.8;
      const half = (top >= dome ? middle : middle * Math.sqrt(Math.max(0, 1 - ((dome - top) / dome) ** 2))) - edge;
      const shift = row % 2 ? step / 2 : 0;
      const side = Math.floor((half - step / 2 - shift) / step + 1e-6);
      for (let i = row % 2 ? -side - 1 : -side; i <= side; i++) {
        if (side >= 0) cells.push([middle + i * step + shift, y]);
      }
    }
    if (cells.length >= count || rows > 400) return { width, height, dome, r, cells };
  }
}

/** Returns a comb of rows with room for `count` cells, from the top to the bottom. */
export function sheet(width, r, count) {
  const step = ROOT3 * r;
  const perRow = Math.max(1, Math.floor((width - step / 2) / step));
  const cells = Array.from({ length: count }, (_, i) => {
    const row = Math.floor(i / perRow);
    return [step / 2 + (i % perRow) * step + (row % 2 ? step / 2 : 0), r + row * 1.5 * r];
  });
  return { width, height: count ? (Math.ceil(count / perRow) - 1) * 1.5 * r + 2 * r : 0, r, cells };
}

/** Gives a canvas its size, clears it, and returns its context in CSS pixels. */
export function prepare(canvas, width, height) {
  const scale = pixels();
  const [w, h] = [Math.round(width * scale), Math.round(height * scale)];
  if (canvas.width !== w || canvas.height !== h) {
    canvas.width = w;
    canvas.height = h;
    if (canvas.style) {
      canvas.style.width = `${width}px`;
      canvas.style.height = `${height}px`;
    }
  }
  const context = canvas.getContext("2d");
  context.setTransform(scale, 0, 0, scale, 0, 0);
  context.clearRect(0, 0, width, height);
  return context;
}

const pixels = () => Math.min(3, devicePixelRatio || 1);

/** Cached images of cells and skeps. Copying one is several times faster than drawing it. */
const stamps = new Map();
const MAX_STAMPS = 200;

function stamp(key, width, height, paint) {
  const full = `${key} ${width} ${height} ${pixels()}`;
  let found = stamps.get(full);
  if (!found) {
    if (stamps.size >= MAX_STAMPS) stamps.clear();
    found = new OffscreenCanvas(1, 1);
    paint(prepare(found, width, height));
    stamps.set(full, found);
  }
  return found;
}

/** Draws the woven background of a skep, either completely or only behind these cells. */
export function drawSkep(context, shape, isDown, cells) {
  const { width, height, r } = shape;
  const picture = stamp(`skep ${r} ${isDown}`, width, height, (paint) => paintSkep(paint, shape, isDown));
  if (cells) {
    context.save();
    context.beginPath();
    for (const [x, y] of cells) hexagon(context, x, y, r);
    context.clip();
    // A down node has an unfilled shape, which would not cover the old cells.
    if (isDown) context.clearRect(0, 0, width, height);
  }
  context.drawImage(picture, 0, 0, width, height);
  if (cells) context.restore();
}

function paintSkep(context, { width, height, dome, r }, isDown) {
  const foot = 6;
  context.beginPath();
  context.moveTo(0, height - foot);
  context.lineTo(0, dome);
  context.ellipse(width / 2, dome, width / 2, dome, 0, Math.PI, 2 * Math.PI);
  context.lineTo(width, height - foot);
  context.arcTo(width, height, width - foot, height, foot);
  context.lineTo(foot, height);
  context.arcTo(0, height, 0, height - foot, foot);
  context.closePath();
  context.clip();
  if (isDown) {
    context.setLineDash([5, 4]);
    context.strokeStyle = colours.bad;
    context.lineWidth = 3;
    context.stroke();
    return;
  }
  context.fillStyle = colours.straw;
  context.fill();
  context.strokeStyle = colours.coil;
  context.lineWidth = Math.max(1, r * 0.16);
  context.beginPath();
  const coil = Math.max(6, r * 1.5);
  for (let y = height - coil; y > coil * 0.7; y -= coil) {
    context.moveTo(0, y - coil * 0.3);
    context.quadraticCurveTo(width / 2, y + coil * 0.3, width, y - coil * 0.3);
  }
  context.stroke();
}

/** Draws cells: `[x, y, colour, look, scale]`. The looks are `full`, `pale`, `ring` and `trial`. */
export function drawCells(context, r, cells) {
  const size = Math.ceil(2 * r + 2);
  const pictures = new Map();
  for (const [x, y, colour, look, scale] of cells) {
    const key = colour + look;
    let picture = pictures.get(key);
    if (!picture) {
      picture = stamp(`${key} ${r}`, size, size, (paint) => paintCell(paint, size / 2, r, colour, look));
      pictures.set(key, picture);
    }
    const side = size * scale;
    context.drawImage(picture, x - side / 2, y - side / 2, side, side);
  }
}

function paintCell(context, middle, r, colour, look) {
  const ring = look === "ring" ? r * 0.24 : 0;
  context.beginPath();
  hexagon(context, middle, middle, r * 0.91 - ring / 2);
  if (ring) {
    context.strokeStyle = colour;
    context.lineWidth = ring;
    context.stroke();
    return;
  }
  if (look === "pale") {
    // Otherwise the weave behind the cell could be seen.
    context.fillStyle = colours.straw;
    context.fill();
    context.globalAlpha = 0.35;
  }
  context.fillStyle = colour;
  context.fill();
  if (look === "pale") {
    context.globalAlpha = 1;
    context.beginPath();
    hexagon(context, middle, middle, r * 0.85);
    context.strokeStyle = colour;
    context.lineWidth = r * 0.12;
    context.stroke();
  }
  if (look === "trial") {
    context.beginPath();
    hexagon(context, middle, middle, r * 0.42);
    context.fillStyle = colours.straw;
    context.fill();
  }
}

function hexagon(context, x, y, r) {
  context.moveTo(x + r * CORNERS[0][0], y + r * CORNERS[0][1]);
  for (let i = 1; i < 6; i++) context.lineTo(x + r * CORNERS[i][0], y + r * CORNERS[i][1]);
  context.closePath();
}
