//! GPUs by name.

use fleetune_shared::{ByteSize, Device, Gpu, GpuFamily};

use crate::Failure;

/// Name, GiB as sold, MiB that processes can get, and compute capability.
type Known = (&'static str, u64, u64, (u32, u32));

/// Common GPUs. The MiB are CUDA's total under Linux, from public logs of PyTorch, llama.cpp, Unsloth,
/// Ultralytics and hashcat. A row with a comment had no such log, and loses as much as the GPU named there.
/// An agent asks the driver.
const KNOWN: [Known; 46] = [
    ("GTX 1060", 6, 6_063, (6, 1)),
    ("RTX 2060", 6, 5_747, (7, 5)), // GTX 1660 Ti
    ("GTX 1070", 8, 8_098, (6, 1)), // GTX 1080
    ("GTX 1080", 8, 8_098, (6, 1)),
    ("RTX 2080", 8, 7_751, (7, 5)), // RTX 2080 Ti
    ("RTX 3050", 8, 7_891, (8, 6)),
    ("RTX 2070", 8, 7_751, (7, 5)),    // RTX 2080 Ti
    ("RTX 3060 Ti", 8, 7_827, (8, 6)), // RTX 3080
    ("RTX 3070", 8, 7_827, (8, 6)),    // RTX 3080
    ("RTX 4060", 8, 7_835, (8, 9)),
    ("RTX 3080", 10, 9_875, (8, 6)),
    ("GTX 1080 Ti", 11, 11_170, (6, 1)), // GTX 1080
    ("RTX 2080 Ti", 11, 10_823, (7, 5)),
    ("RTX 3060", 12, 11_908, (8, 6)),
    ("RTX 3080 Ti", 12, 11_908, (8, 6)), // RTX 3060
    ("RTX 4070", 12, 11_873, (8, 9)),
    ("RTX 5070", 12, 11_746, (12, 0)),        // RTX 5070 Ti
    ("RTX 4060 Ti 16GB", 16, 15_969, (8, 9)), // RTX 4070
    ("RTX 4080", 16, 16_049, (8, 9)),
    ("RTX 5070 Ti", 16, 15_842, (12, 0)),
    ("RTX 5080", 16, 15_842, (12, 0)),    // RTX 5070 Ti
    ("RTX 2000 Ada", 16, 15_969, (8, 9)), // RTX 4070
    ("RTX A4000", 16, 16_117, (8, 6)),
    ("T4", 16, 15_095, (7, 5)),
    ("P100", 16, 16_269, (6, 0)),
    ("V100", 16, 16_130, (7, 0)),
    ("RTX 4000 Ada", 20, 19_988, (8, 9)), // RTX 4090
    ("RTX A4500", 20, 20_027, (8, 6)),    // RTX 3090
    ("RTX 3090", 24, 24_123, (8, 6)),
    ("RTX 4090", 24, 24_084, (8, 9)),
    ("RTX A5000", 24, 24_248, (8, 6)),
    ("A10", 24, 22_587, (8, 6)), // A10G
    ("L4", 24, 22_693, (8, 9)),
    ("Titan RTX", 24, 24_123, (7, 5)), // RTX 3090
    ("P40", 24, 22_905, (6, 1)),
    ("V100 32GB", 32, 32_510, (7, 0)),
    ("RTX 5090", 32, 32_109, (12, 0)),
    ("RTX 5000 Ada", 32, 32_152, (8, 9)), // RTX 6000 Ada
    ("A100 40GB", 40, 40_326, (8, 0)),
    ("RTX A6000", 48, 48_536, (8, 6)), // RTX 6000 Ada
    ("RTX 6000 Ada", 48, 48_536, (8, 9)),
    ("L40S", 48, 45_495, (8, 9)),
    ("A40", 48, 45_449, (8, 6)),
    ("A100 80GB", 80, 81_153, (8, 0)),
    ("H100", 80, 81_079, (9, 0)),
    ("H200", 141, 143_156, (9, 0)),
];

/// One GPU for each memory size that is common in desktops.
const SHOWN: [&str; 8] = [
    "RTX 4060",
    "RTX 3080",
    "RTX 3060",
    "RTX 4080",
    "RTX 4000 Ada",
    "RTX 4090",
    "RTX 5090",
    "RTX A6000",
];

/// Words of a driver's names that tell the board or the type of memory, but not its size.
const BOARDS: [&str; 7] = ["pcie", "sxm2", "sxm3", "sxm4", "fhhl", "sff", "hbm3"];

/// Returns a CUDA GPU with this name and memory size.
pub(crate) fn gpu(name: &str, vram: ByteSize) -> Gpu {
    Gpu {
        name: name.to_owned(),
        vram_bytes_total: vram,
        compute_capability: None,
        device: Device::Cuda,
    }
}

/// Returns a known GPU with the memory that processes can get.
fn offered((name, _, mib, capability): &Known) -> Gpu {
    Gpu { compute_capability: Some(*capability), ..gpu(name, ByteSize(mib << 20)) }
}

/// Returns one common GPU for each memory size.
pub(crate) fn known_gpus() -> Vec<Gpu> {
    KNOWN.iter().filter(|(name, ..)| SHOWN.contains(name)).map(offered).collect()
}

/// Returns a known GPU as an agent would offer it.
pub(crate) fn known_gpu(name: &str) -> Result<Gpu, Failure> {
    find(name).map(offered)
}

/// Returns the memory that a known GPU is sold with.
pub(crate) fn nominal_memory(name: &str) -> Result<ByteSize, Failure> {
    find(name).map(|(_, gib, ..)| ByteSize(gib << 30))
}

/// Finds a known GPU. Ignores what a [`GpuFamily`] ignores in its name, and the board.
fn find(name: &str) -> Result<&'static Known, Failure> {
    let key = |name: &str| {
        // These two may also be written without a space.
        let ignored = ["nvidia", "geforce"].into_iter().chain(BOARDS);
        let text = ignored.fold(name.to_lowercase(), |text, word| text.replace(word, " "));
        GpuFamily::of(&gpu(&text, ByteSize(0))).name().to_owned()
    };
    let wanted = key(name);
    let is = |known: &str, wanted: &str| {
        let known = key(known);
        known == wanted || known.strip_prefix("rtx").or(known.strip_prefix("gtx")) == Some(wanted)
    };
    // Some tables append the memory size, as in L40S-48GB.
    let sized = |(known, gib, ..): &&Known| is(&format!("{known} {gib}GB"), &wanted);
    let found =
        KNOWN.iter().find(|(known, ..)| is(known, &wanted)).or_else(|| KNOWN.iter().find(sized));
    found.ok_or_else(|| {
        let names: Vec<&str> = KNOWN.iter().map(|(name, ..)| *name).collect();
        let name: String = name.chars().filter(|c| !c.is_control()).take(60).collect();
        Failure::new("not_found", format!("no GPU is known as `{name}`"))
            .hint(format!("give its size with --vram 10GiB; known are {}", names.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_driver_and_ecc_take_their_part_of_the_memory() {
        assert_eq!(known_gpu("T4").unwrap().vram_bytes_total.to_string(), "14.74 GiB");
        for (name, gib, mib, _) in KNOWN {
            // These come with ECC switched on, which takes a sixteenth of GDDR memory.
            let has_ecc = ["T4", "A10", "L4", "P40", "L40S", "A40"].contains(&name);
            let visible = gib * if has_ecc { 960 } else { 1024 };
            assert!((64..500 + 8 * gib).contains(&(visible - mib)), "{name}");
        }
    }

    #[test]
    fn a_gpu_is_found_by_the_name_that_the_driver_gives_it() {
        for (name, known) in [
            ("NVIDIA RTX 4000 Ada Generation", "RTX 4000 Ada"),
            ("NVIDIA RTX 4000 SFF Ada Generation", "RTX 4000 Ada"),
            ("Tesla T4", "T4"),
            ("Tesla V100-PCIE-16GB", "V100"),
            ("Tesla V100-SXM2-32GB", "V100 32GB"),
            ("NVIDIA A100-SXM4-40GB", "A100 40GB"),
            ("NVIDIA A100 80GB PCIe", "A100 80GB"),
            ("NVIDIA H100 80GB HBM3", "H100"),
        ] {
            assert_eq!(known_gpu(name).unwrap().name, known);
        }
        // These have another memory than their namesakes.
        for name in ["NVIDIA GeForce RTX 4090 Laptop GPU", "NVIDIA H100 NVL", "Quadro RTX 4000"] {
            assert!(known_gpu(name).is_err(), "{name}");
        }
    }

    #[test]
    fn a_gpu_is_found_however_it_is_written() {
        for name in ["RTX 3080", "rtx3080", "GeForceRTX3080", "NVIDIA GeForce RTX 3080", "3080"] {
            assert_eq!(nominal_memory(name).unwrap(), ByteSize(10 << 30), "{name}");
        }
        assert_eq!(nominal_memory("3080 ti").unwrap(), ByteSize(12 << 30));
        assert_eq!(nominal_memory("4000 Ada").unwrap(), ByteSize(20 << 30));
        assert_eq!(nominal_memory("L40S-48GB").unwrap(), ByteSize(48 << 30));
        assert_eq!(nominal_memory("A100-80GB").unwrap(), ByteSize(80 << 30));
        assert!(known_gpu("RTX 9999").is_err());
        assert!(known_gpu("").is_err());
    }
}
