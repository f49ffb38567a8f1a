// A project whose jobs write images at each epoch, for the tests and the screenshots.

import fs from 'node:fs';
import { dirname, join } from 'node:path';

export const PAINTER = String.raw`"""Learns to draw rings. Arguments: the epochs, and optionally a file to wait for."""

import math
import os
import random
import struct
import sys
import time
import zlib

import foundations

RATE = 0.5
SIZE = 32


def save_png(path, pixel):
    def chunk(kind, data):
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    rows = b"".join(b"\0" + bytes(pixel(x, y) for x in range(SIZE)) for y in range(SIZE))
    head = chunk(b"IHDR", struct.pack(">IIBBBBB", SIZE, SIZE, 8, 0, 0, 0, 0))
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as file:
        file.write(b"\x89PNG\r\n\x1a\n" + head + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b""))


def ring(radius, noise):
    def pixel(x, y):
        ink = math.exp(-((math.hypot(x - 15.5, y - 15.5) - radius) ** 2) / 4)
        return int(255 * (ink * (1 - noise) + random.random() * noise))

    return pixel


for epoch in range(int(sys.argv[1])):
    while epoch == 2 and sys.argv[2:] and not os.path.exists(sys.argv[2]):
        time.sleep(0.05)
    noise = (1 - RATE) ** epoch
    foundations.log_metric("loss", noise, step=epoch)
    for index in range(2):
        save_png(f"samples/epoch{epoch}_img{index}.png", ring(6 + 5 * index, noise))
save_png("report/target.png", ring(11, 0))
foundations.save_artifact("report/target.png")
`;

/** Writes `files` into a new directory of the lab, and submits it. */
export async function submitFiles(lab, name, files, ...words) {
  const directory = fs.mkdtempSync(join(lab.directory, 'project-'));
  for (const [path, content] of Object.entries(files)) {
    fs.mkdirSync(dirname(join(directory, path)), { recursive: true });
    fs.writeFileSync(join(directory, path), content);
  }
  const options = ['--project', 'demo', '--name', name, '--cpus', '0.1'];
  return (await lab.nodes[0].json('submit', ...options, directory, ...words)).id;
}
