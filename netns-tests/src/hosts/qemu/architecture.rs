//! The processors that a machine can have, and the emulator for each.

use std::env::consts::ARCH;
use std::process::Command;

use super::debian::{self, CACHE, Release};
use crate::Result;

/// The processor of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    /// That of the machine that runs the tests.
    pub(super) const NATIVE: Self =
        if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::Amd64 };

    /// Its name in Debian.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// The kernel parameters that name the two serial lines. The kernel passes `commands` to `/init`.
    pub(super) fn serial_lines(self) -> &'static str {
        match self {
            Self::Amd64 => "console=ttyS0 commands=/dev/ttyS1",
            Self::Arm64 => "console=ttyAMA0 commands=/dev/ttyS0",
        }
    }

    /// QEMU, with serial lines for the character devices `console` and `line`.
    pub(super) fn emulator(self) -> Result<Command> {
        match self {
            Self::Amd64 => {
                // `scripts/deps.sh` only unpacks it if it conflicts with another package.
                let path = std::env::var("PATH").unwrap_or_default();
                let mut qemu = Command::new("qemu-system-x86_64");
                qemu.env("PATH", format!("{path}:{CACHE}/emulator/usr/bin")).args([
                    "-serial",
                    "chardev:console",
                    "-serial",
                    "chardev:line",
                ]);
                Ok(qemu)
            }
            Self::Arm64 => {
                let packages = ["qemu-system-arm"];
                let root =
                    debian::unpack("arm64-emulator", Release::Bookworm, Self::NATIVE, &packages)?;
                let mut qemu = Command::new(root.join("usr/bin/qemu-system-aarch64"));
                // This machine's libraries come first, because its loader needs its own glibc.
                let (root, lib) = (root.display(), format!("lib/{ARCH}-linux-gnu"));
                qemu.env("LD_LIBRARY_PATH", format!("/{lib}:{root}/{lib}:{root}/usr/{lib}"))
                    // This processor has only Armv8.0, so a later instruction would end a program.
                    .args(["-machine", "virt", "-cpu", "cortex-a72"])
                    .args(["-serial", "chardev:console", "-device", "pci-serial,chardev=line"]);
                Ok(qemu)
            }
        }
    }
}
