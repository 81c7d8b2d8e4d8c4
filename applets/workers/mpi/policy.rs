//! Which variables an MPI job needs in order to spread, given the user's own settings.

use super::settings::{Settings, Source};
use crate::home::summary::Cpus;

pub type Variables = Vec<(&'static str, String)>;

/// With these, the launcher may start ranks on other machines, which loopback does not reach.
const HOST_LISTS: &str = "-H -host -hosts -hostlist -f -hostfile -machinefile -default-hostfile \
    -rf -rankfile -app -configfile OMPI_MCA_orte_default_hostfile OMPI_MCA_orte_default_dash_host \
    OMPI_MCA_orte_rankfile PRTE_MCA_prte_default_hostfile HYDRA_HOST_FILE SLURM_NODELIST \
    PBS_NODEFILE PE_HOSTFILE LSB_MCPU_HOSTS LOADL_HOSTFILE COBALT_NODEFILE";
const NO_OVERSUBSCRIPTION: &str = "-nooversubscribe OMPI_MCA_rmaps_base_no_oversubscribe";
const MAPPING: &str = "-map-by OMPI_MCA_rmaps_base_mapping_policy";
const BINDING: &str = "-bind-to -bind-to-core -bind-to-socket -cpu-set -cpu-list -cpus-per-proc \
    -cpus-per-rank OMPI_MCA_hwloc_base_cpu_list";
/// TCP needs no memory events, and UCX's test of them (`SHM_REMAP`) would send each rank home.
const UCX_OVER_TCP: [(&str, &str); 3] = [
    ("UCX_TLS", "self,tcp"),
    ("UCX_NET_DEVICES", "lo"),
    ("UCX_MEM_EVENTS", "no"),
];

/// Whether the user has left the number of ranks to the launcher.
pub fn lacks_count(settings: &Settings) -> bool {
    const COUNTS: &str = "-np -npernode -npersocket -pernode -ppn -ppr -perhost -cpu-set -cpu-list \
        -cpus-per-proc -cpus-per-rank PRTE_MCA_rmaps_default_mapping_policy";
    settings.has_one_program()
        && ![COUNTS, HOST_LISTS, MAPPING, NO_OVERSUBSCRIPTION]
            .iter()
            .any(|names| settings.has_any(names))
        && !matches!(settings.get("MOS_MPI"), Some(("off", _)))
}

pub fn spreads(settings: &Settings, cpus: Cpus) -> bool {
    settings.ranks() > cpus.home
        && cpus.remote > 0
        && !settings.has_any(HOST_LISTS)
        && !matches!(settings.get("MOS_MPI"), Some(("off", _)))
}

/// Those of the variables that the user has not set.
fn defaults(settings: &Settings, variables: &[(&'static str, &str)]) -> Variables {
    let unset = variables.iter().filter(|(name, _)| !settings.has_any(name));
    unset.map(|&(name, value)| (name, value.into())).collect()
}

fn is_only_tcp(list: &str) -> bool {
    list.split(',').all(|it| matches!(it, "self" | "tcp"))
}

/// Extends a component list that is unset, or that only excludes components other than `needed`.
fn exclude(settings: &Settings, name: &str, more: &str, needed: &str) -> Option<String> {
    let Some((list, source)) = settings.get(name) else {
        return Some(format!("^{more}"));
    };
    let allows_needed = list.strip_prefix('^')?.split(',').all(|it| it != needed);
    (allows_needed && source != Source::CommandLine).then(|| format!("{list},{more}"))
}

/// Lets Open MPI start more ranks than the home node has cores.
pub fn oversubscription(settings: &Settings) -> Variables {
    let mut wanted = Vec::new();
    let mut mappings = MAPPING.split(' ').filter_map(|name| settings.get(name));
    if !settings.has_any(NO_OVERSUBSCRIPTION)
        && !mappings.any(|(policy, _)| policy.to_lowercase().contains("oversub"))
    {
        wanted.push(("OMPI_MCA_rmaps_base_oversubscribe", "1"));
        // Open MPI 5 has two names for the policy.
        if !settings.has_any("OMPI_MCA_rmaps_base_mapping_policy") {
            wanted.push(("PRTE_MCA_rmaps_default_mapping_policy", ":oversubscribe"));
        }
    }
    defaults(settings, &wanted)
}

pub fn open_mpi(settings: &Settings) -> Variables {
    let btl = exclude(
        settings,
        "OMPI_MCA_btl",
        "vader,sm,smcuda,openib,uct,ofi,usnic",
        "tcp",
    );
    let pml = exclude(settings, "OMPI_MCA_pml", "ucx,cm", "ob1");
    let chosen = |name| settings.get(name).map_or("", |(list, _)| list);
    let uses_tcp = (btl.is_some() || is_only_tcp(chosen("OMPI_MCA_btl")))
        && (pml.is_some() || chosen("OMPI_MCA_pml") == "ob1");
    if !uses_tcp {
        return Vec::new();
    }
    let mut wanted = vec![("PMIX_MCA_gds", "hash")];
    if !settings.has_any("OMPI_MCA_btl_tcp_if_exclude") {
        wanted.push(("OMPI_MCA_btl_tcp_if_include", "lo"));
    }
    if !settings.has_any(BINDING) && !settings.has_any(MAPPING) {
        wanted.push(("OMPI_MCA_hwloc_base_binding_policy", "none"));
    }
    // One-sided operations over TCP need pt2pt, or UCX with MPI_THREAD_MULTIPLE. Debian disables both.
    let osc = (settings.get("OMPI_MCA_osc") == Some(("^ucx,pt2pt", Source::SystemFile)))
        .then(String::new);
    if !settings.has_any("UCX_TLS UCX_NET_DEVICES") {
        wanted.extend(UCX_OVER_TCP);
    }
    let mut variables = defaults(settings, &wanted);
    let lists = [
        ("OMPI_MCA_btl", btl),
        ("OMPI_MCA_pml", pml),
        ("OMPI_MCA_osc", osc),
    ];
    variables.extend(
        lists
            .into_iter()
            .filter_map(|(name, list)| Some((name, list?))),
    );
    variables
}

pub fn mpich_uses_tcp(settings: &Settings) -> bool {
    // Other ways to say which ranks share memory, options that filter the environment, and Intel MPI.
    const CONFLICTS: &str = "MPIR_CVAR_NO_LOCAL MPICH_NOLOCAL MPICH_NO_LOCAL MPIR_CVAR_NUM_CLIQUES \
        MPIR_CVAR_ODD_EVEN_CLIQUES -envnone -genvnone -envlist -genvlist -pmi-port I_MPI_ROOT";
    let value = |name| settings.get(name).map(|(value, _)| value);
    !settings.has_any(CONFLICTS)
        && value("MPIR_CVAR_NOLOCAL").is_none_or(|it| it == "1")
        && value("UCX_TLS").is_none_or(is_only_tcp)
        // An InfiniBand device is named with its port, as in `mlx5_0:1`.
        && value("UCX_NET_DEVICES").is_none_or(|it| !it.contains(':'))
        && !matches!(settings.get("LD_PRELOAD"), Some((_, Source::CommandLine)))
        && !matches!(settings.get("ASAN_OPTIONS"), Some((_, Source::CommandLine)))
}

pub fn mpich(settings: &Settings) -> Variables {
    if !mpich_uses_tcp(settings) {
        return Vec::new();
    }
    // AddressSanitizer would refuse to run after the preloaded library.
    let own = [
        ("MPIR_CVAR_NOLOCAL", "1"),
        ("ASAN_OPTIONS", "verify_asan_link_order=0"),
    ];
    let mut variables = defaults(settings, &[&own[..], &UCX_OVER_TCP].concat());
    let [_, (name, option)] = own;
    variables.extend(
        settings
            .get(name)
            .map(|(others, _)| (name, format!("{option}:{others}"))),
    );
    variables
}
