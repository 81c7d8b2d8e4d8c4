//! The GPUs that a node offers to batch jobs, and the environment variables that select them.

const CUDA: &str = "CUDA_VISIBLE_DEVICES";
const CUDA_ORDER: &str = "CUDA_DEVICE_ORDER";
const ROCR: &str = "ROCR_VISIBLE_DEVICES";
const HIP: &str = "HIP_VISIBLE_DEVICES";
const ORDINAL: &str = "GPU_DEVICE_ORDINAL";

/// The variables that hide devices.
pub(crate) const SELECTORS: [&str; 4] = [CUDA, ROCR, HIP, ORDINAL];

pub(crate) struct Gpus {
    /// Device numbers or UUIDs.
    pub names: Vec<String>,
    is_amd: bool,
    /// The order to which the numbers of NVIDIA devices refer. `None` is CUDA's default.
    order: Option<String>,
}

/// All the variables that determine a program's devices.
pub(crate) fn variables() -> impl Iterator<Item = &'static str> {
    SELECTORS.into_iter().chain([CUDA_ORDER])
}

pub(super) fn is_uuid(name: &str) -> bool {
    (name.starts_with("GPU-") || name.starts_with("MIG-")) && !name.contains('/')
}

impl Gpus {
    /// The `configured` devices, or else the detected ones, without those that mosd's `environment`
    /// hides. `nvidia` and `amd` count the detected devices.
    pub(super) fn new(
        configured: Option<&[String]>,
        (nvidia, amd): (usize, usize),
        environment: impl Fn(&str) -> Option<String>,
    ) -> Gpus {
        // In NVIDIA's UUIDs, a hyphen follows the first eight digits.
        let has_amd_uuid =
            |name: &String| name.len() == 20 && !name.as_bytes()[4..].contains(&b'-');
        let is_amd = nvidia == 0 && amd > 0 || configured.into_iter().flatten().any(has_amd_uuid);
        let count = match configured {
            Some(_) => usize::from(u8::MAX) + 1,
            None if is_amd => amd,
            None => nvidia,
        };
        // HIP's list has indexes into the devices that ROCr's list has left.
        let lists = match is_amd {
            true => [
                environment(ROCR),
                [HIP, CUDA, ORDINAL].into_iter().find_map(&environment),
            ],
            false => [environment(CUDA), None],
        };
        let all = Vec::from_iter((0..count).map(|it| it.to_string()));
        let mut names = lists
            .iter()
            .flatten()
            .fold(all, |all, list| select(&all, list));
        if let Some(configured) = configured {
            let is_visible = |name: &&String| names.iter().any(|it| may_be_same(it, name));
            names = configured.iter().filter(is_visible).cloned().collect();
        }
        let order = match environment(CUDA) {
            Some(_) => environment(CUDA_ORDER),
            // As nvidia-smi numbers them.
            None => Some("PCI_BUS_ID".into()),
        };
        Gpus {
            names,
            is_amd,
            order,
        }
    }

    /// The value of one of the [`variables`] for a job with the `reserved` devices.
    pub(crate) fn value(&self, variable: &str, reserved: &[String]) -> Option<String> {
        match (variable, self.is_amd) {
            (CUDA, false) | (ROCR, true) => Some(reserved.join(",")),
            (CUDA_ORDER, false) => self.order.clone(),
            // This hides nothing more, but Ray refuses ROCr's variable without it.
            (HIP, true) => {
                Some(Vec::from_iter((0..reserved.len()).map(|it| it.to_string())).join(","))
            }
            _ => None,
        }
    }
}

/// Applies a list of indexes and UUIDs to `devices`. As in CUDA, an invalid entry ends the list.
fn select(devices: &[String], list: &str) -> Vec<String> {
    let mut selected = Vec::new();
    for entry in list.split(',').map(str::trim) {
        let name = match entry.parse::<usize>() {
            Ok(index) => devices.get(index).cloned(),
            Err(_) => (is_uuid(entry) && !devices.is_empty()).then(|| entry.to_owned()),
        };
        match name {
            Some(name) if !selected.contains(&name) => selected.push(name),
            _ => break,
        }
    }
    selected
}

/// UUIDs may be abbreviated, and only the driver can compare names of different kinds.
fn may_be_same(one: &str, other: &str) -> bool {
    match (one.parse::<u8>(), other.parse::<u8>()) {
        (Ok(one), Ok(other)) => one == other,
        _ => one.get(..4) != other.get(..4) || one.starts_with(other) || other.starts_with(one),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The variables of a job that reserves all devices. `_VISIBLE_DEVICES` is left out of names.
    fn job(configured: &str, detected: (usize, usize), mosd: &str) -> String {
        let prefix = |name: &str| name.replace("_VISIBLE_DEVICES", "") + "=";
        let names = Vec::from_iter(configured.split(',').map(str::to_owned));
        let gpus = Gpus::new(
            (!configured.is_empty()).then_some(&names),
            detected,
            |name| {
                mosd.split(' ')
                    .find_map(|it| Some(it.strip_prefix(&prefix(name))?.into()))
            },
        );
        let set = variables().filter_map(|it| Some(prefix(it) + &gpus.value(it, &gpus.names)?));
        Vec::from_iter(set).join(" ")
    }

    #[test]
    fn variables_match_the_vendor() {
        assert_eq!(job("", (2, 1), ""), "CUDA=0,1 CUDA_DEVICE_ORDER=PCI_BUS_ID");
        assert_eq!(job("3,1", (0, 4), ""), "ROCR=3,1 HIP=0,1");
        let uuid = "GPU-0123456789abcdef";
        assert_eq!(job(uuid, (1, 1), ""), format!("ROCR={uuid} HIP=0"));
    }

    #[test]
    fn devices_hidden_from_mosd_are_not_offered() {
        for mosd in [
            "CUDA=",
            "CUDA=3,GPU-a",
            "CUDA=2 CUDA_DEVICE_ORDER=PCI_BUS_ID",
        ] {
            assert_eq!(job("", (4, 0), mosd), mosd);
        }
        for mosd in ["CUDA=2,-1,1", "CUDA=2,4", "CUDA=2,2"] {
            assert_eq!(job("", (4, 0), mosd), "CUDA=2");
        }
        assert_eq!(job("", (0, 0), "CUDA=GPU-a"), "CUDA=");
        assert_eq!(job("1,2", (4, 0), "CUDA=2,3"), "CUDA=2");
        assert_eq!(job("GPU-ab,GPU-cd", (2, 0), "CUDA=GPU-c"), "CUDA=GPU-cd");
        assert_eq!(job("", (0, 4), "ROCR=2,3 HIP=1"), "ROCR=3 HIP=0");
    }
}
