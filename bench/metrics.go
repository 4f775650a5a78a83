// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"math"
	"slices"

	"funlab.casa/omen/bench/logins"
	"funlab.casa/omen/bench/steady"
)

// A metric holds the description and the target range of a measured value.
type metric struct {
	description string
	min         float64 // lower target, or 0 if the metric has no lower target
	max         float64 // upper target, or +Inf if the metric has no upper target
}

var unbounded = math.Inf(1)

func atLeast(bound float64, description string) metric { return metric{description, bound, unbounded} }

func atMost(bound float64, description string) metric { return metric{description, 0, bound} }

func noTarget(description string) metric { return metric{description, 0, unbounded} }

func (m metric) hasTarget() bool { return m.min > 0 || m.max < unbounded }

func (m metric) meetsTarget(value float64) bool { return value >= m.min && value <= m.max }

// A section is a list of metrics that RESULTS.md shows in one table.
type section struct {
	title, intro string
	metrics      []namedMetric
}

type namedMetric struct {
	name string
	metric
}

// sections lists every metric, in the order of RESULTS.md.
var sections = append(defaultSections, section{
	"Large fleets",
	"One node, one mount. Hosts are imported in parts of 1,000, while one host logs in all the time; lists are read whole; the server is stopped and started again. Measured by `make bench-scale`.",
	scaleMetrics(),
})

// scaleMetrics returns the metrics of the "scale" group for each fleet size.
func scaleMetrics() (metrics []namedMetric) {
	for _, size := range logins.FleetSizes {
		for _, entry := range []struct{ suffix, description string }{
			{"import_seconds", "seconds until all are imported"},
			{"import_login_ms", "ms of the slowest login meanwhile"},
			{"list_seconds", "seconds to list their names"},
			{"detailed_seconds", "seconds to read the detailed list, all pages"},
			{"login_ms", "ms of a login, the median"},
			{"restart_seconds", "seconds from stopping the server until the first login"},
			{"plugin_mib", "MiB of the plugin's memory"},
			{"storage_mib", "MiB of storage"},
			{"snapshot_mib", "MiB of a snapshot"},
		} {
			metrics = append(metrics, namedMetric{fmt.Sprintf("scale_%d_%s", size, entry.suffix), noTarget(entry.description)})
		}
	}
	return metrics
}

// herdMetrics returns the metrics for a herd of the given size. Its cost per host is compared with
// that of a herd a tenth as large.
func herdMetrics(hosts int) []namedMetric {
	prefix := fmt.Sprintf("herd_%d_", hosts)
	return []namedMetric{
		{prefix + "seconds", noTarget("seconds until every host has its certificate")},
		{prefix + "p99_seconds", noTarget("seconds until 99 % have their certificates")},
		{prefix + "backed_off", noTarget("hosts that had to wait for another attempt")},
		{fmt.Sprintf("herd_cost_growth_%d_to_%d", hosts/10, hosts), noTarget("seconds per host ÷ the same for a tenth of the hosts")},
		{prefix + "deferrals", noTarget("challenge requests that were deferred, in this herd and in the herd a tenth as large")},
		{prefix + "plugin_rss_mib", noTarget("peak resident MiB of the plugin on any node")},
	}
}

// lifecycleMetrics returns the metrics for a whole fleet of the given size.
func lifecycleMetrics(hosts int) []namedMetric {
	prefix := fmt.Sprintf("fleet_%d_", hosts)
	const maxGrowth = 1.3
	metrics := []namedMetric{
		{prefix + "size", noTarget("hosts")},
		{prefix + "server_mib", noTarget("most private MiB of OpenBao and the plugin after any step")},
		{prefix + "server_memory_growth", atMost(maxGrowth, "growth of that memory")},
		{prefix + "storage_mib", noTarget("most MiB of disk that the node's Raft directory uses after any step")},
	}
	for _, step := range steady.LifecycleSteps {
		metrics = append(metrics,
			namedMetric{prefix + step + "_seconds", noTarget("seconds of " + step)},
			namedMetric{prefix + step + "_time_growth", atMost(maxGrowth, "growth of that time")},
			namedMetric{prefix + step + "_mib", noTarget("peak resident MiB of `omen`")},
			namedMetric{prefix + step + "_memory_growth", atMost(maxGrowth, "growth of that memory")},
		)
	}
	return metrics
}

var defaultSections = []section{
	{
		"Verification, by itself",
		"The verifiers take turns of 40 ms, so that other load affects them equally. The figures are the CPU time of one process, including garbage collection. Each verifier checks the same proof of a TPM " +
			"(RSA-2048 EK with a chain of two RSA-3072 certificates, 16 PCRs, an event log of 45 kB with 116 events). " +
			"Omen's share includes the verdict of a boot policy and the Secure Boot state, go-tpm-tools' its machine state; go-attestation is not asked for its Secure Boot state.",
		[]namedMetric{
			{"verify_renewal_over_signatures", atMost(1.15, "all that a renewal makes the server compute ÷ one bare ECDSA P-256 and one bare Ed25519 verification")},
			{"verify_login_over_goattestation", atMost(0.8, "a first login (EK chain, credential, quote, event log) ÷ the same by go-attestation v0.6.4")},
			{"verify_login_over_gotpmtools", atMost(0.8, "the same ÷ the same by go-tpm-tools v0.4.7")},
			{"verify_login_alloc_over_log", atMost(4, "bytes that a first login allocates ÷ the event log's")},
		},
	},
	{
		"Logins through OpenBao",
		"Rate of the tpm method's logins, challenge and login counted as one, ÷ the rate of the other's on the same server. The two methods are measured alternately. " +
			"The null plugin is served by the same code as the TPM method, and returns responses of the same size, but checks nothing. The difference is the check of the quote's and the login key's signatures, and the strict decoding of both requests. single is one node, raft3 the leader of three; c1 and c16 are the callers. " +
			"The servers keep their data on a disk and write an audit log; servers and callers share the machine. A caller keeps its connection and signs with a key in memory.",
		[]namedMetric{
			{"login_over_null_single_c1", atLeast(0.85, "over the null plugin")},
			{"login_over_null_single_c16", atLeast(0.85, "over the null plugin")},
			{"login_over_null_raft3_c1", atLeast(0.85, "over the null plugin")},
			{"login_over_null_raft3_c16", atLeast(0.85, "over the null plugin")},
			{"login_over_approle_raft3_c16", noTarget("over AppRole with its default service tokens")},
			{"login_over_cert_raft3_c16", noTarget("over cert auth with its default service tokens")},
			{"login_over_approle_batch_raft3_c16", noTarget("over AppRole with batch tokens")},
			{"login_over_cert_batch_raft3_c16", noTarget("over cert auth with batch tokens")},
			{"raft_writes_per_login", atMost(0, "raft writes over 1,000 renewals, less those of an idle span of the same length and the bulk of last-seen times, ÷ 1,000")},
			{"raft_last_seen_writes", noTarget("bulk writes of last-seen times during those 1,000 renewals")},
		},
	},
	{
		"Reports and plans",
		"One node. In `make bench-scale`, logins are measured as above, while one report of each of 10,000 hosts arrives, evenly over the slices of both plugins. " +
			"The reports saturate two cores, and only the TPM plugin's process handles them. A single caller's ratio then varies from 0.79 to 0.98 between runs, so its target is lower. " +
			"The plan is of 1,000 hosts that have reported one certificate each, in turn with a reading of each host's record and PKI role; both make 16 requests at a time. omen status checks the same hosts, with the fleet file.",
		[]namedMetric{
			{"login_over_null_reports_c1", atLeast(0.75, "over the null plugin, while reports arrive")},
			{"login_over_null_reports_c16", atLeast(0.85, "the same with 16 callers")},
			{"plan_over_records", atMost(2, "seconds of a plan ÷ seconds to read the records")},
			{"status_over_plan", atMost(2, "seconds of omen status ÷ seconds of a plan, for the same hosts")},
		},
	},
	{
		"Renewals through OpenBao",
		"Rate of whole renewals ÷ rate of the same with another auth method. A renewal is a challenge, a login and two calls of pki/sign for P-256 keys that the host created beforehand. " +
			"With AppRole it is a login and two calls of pki/issue for P-256. The TPM method returns batch tokens, so the rows with `batch` are the fair comparison with AppRole. " +
			"AppRole's other rows use its default service tokens, each of which costs raft writes. The ratios to AppRole have no target, because they vary between runs even for the null plugin. Three nodes, 16 callers unless stated otherwise, alternating slices of one run.",
		[]namedMetric{
			{"renewal_over_null_raft3_c1", atLeast(0.85, "over the null plugin, with a single caller")},
			{"renewal_over_null_raft3_c16", atLeast(0.85, "over the null plugin; certificates are stored, and all calls go to the leader")},
			{"renewal_over_approle_batch_issue_raft3_c16", noTarget("over AppRole with batch tokens; certificates are stored, and all calls go to the leader")},
			{"renewal_over_approle_issue_raft3_c16", noTarget("the same over AppRole with service tokens")},
			{"renewal_null_over_approle_issue_raft3_c16", noTarget("the null plugin over AppRole with service tokens")},
			{"renewal_no_store_over_approle_batch_issue_raft3_c16", noTarget("over AppRole with batch tokens; no_store on both sides, and callers spread over the nodes")},
			{"renewal_no_store_over_approle_issue_raft3_c16", noTarget("the same over AppRole with service tokens")},
			{"renewal_no_store_null_over_approle_issue_raft3_c16", noTarget("the null plugin over AppRole with service tokens")},
		},
	},
	{
		"A herd after a power cut",
		"All hosts boot at the same moment with an expired certificate. Each logs in, reads its PKI role, gets one certificate signed, reads the CRL and reports. " +
			"All hosts try the three nodes in the same order, which starts with a standby. After a failed attempt, a host waits one to five minutes, as omen-agent does. " +
			"Retryable errors count only as time. The run fails if a host is refused permanently, or gets no certificate.\n\n" +
			"Each host has a TPM in memory and its own instance of omen-agent's client, and was enrolled beforehand. Unlike real hosts, they share one PKI role and one policy. " +
			"One process simulates all hosts, and opens 256 connections at a time. Raft's timeouts are twice the default. " +
			"The small and the large herd each run once, and a single host's random retry delay can decide the total.\n\n" +
			"The seconds do not carry over to another machine. They depend on the speed and number of its cores, which the three nodes and all hosts share here, " +
			"on the disk's sync time, because each boot, certificate and report is a raft write, and on the key type of the listener's certificate (P-256 here). " +
			"A real TPM adds its own time to each host, but not to the queue.",
		slices.Concat(herdMetrics(defaultFleetSize), herdMetrics(largeFleetSize)),
	},
	{
		"A running fleet",
		"One node with an audit log, set up by the code of `omen init` and `omen apply`. Each host has one certificate and default settings: it checks in every 35 to 48 minutes, " +
			"or every 8 to 10 with a secret, and renews and reports every 14 to 16 hours. The hosts are simulated, and open a new TLS connection each time. " +
			"The run fails unless the audit log shows the same requests for a simulated host as for the real agent.\n\n" +
			"A full run stores 3,000 hosts without secrets and 1,000 with one shared secret. OpenBao restarts before each measurement, and each host comes only once, " +
			"so that no host's records are cached, as in a very large fleet. The figures are therefore about CPU time: they do not show the memory that 100,000 stored hosts need, " +
			"nor the cost of tidying expired certificates. The simulated hosts share the cores with OpenBao, so the capacities are lower bounds.\n\n" +
			"A server with spare capacity uses more CPU time for each request, because it wakes its threads for each message. " +
			"`steady_100000_cores` includes that overhead. The overhead shrinks as the load grows, so it does not limit the capacity.",
		[]namedMetric{
			{"steady_check_in_requests", noTarget("requests of a check-in: CA chain, challenge, login, PKI role, and the certificate's record")},
			{"steady_check_in_requests_secrets", noTarget("the same with one shared secret")},
			{"steady_renewal_requests", noTarget("requests of a renewal with its report")},
			{"steady_max_hosts", noTarget("extrapolated: hosts without secrets whose check-ins and renewals would saturate this machine")},
			{"steady_max_hosts_secrets", noTarget("the same for hosts with one shared secret")},
			{"steady_100000_share", atMost(0.5, "100,000 ÷ `steady_max_hosts`")},
			{"steady_100000_cores", noTarget("cores that OpenBao and the plugin use at the request rate of 100,000 hosts without secrets, over 70 seconds (7 in a short run)")},
		},
	},
	{
		"The cost of a check-in",
		"One server has 200 hosts with a secret and 200 without, whose records are cached. " +
			"The benchmark measures the CPU time that OpenBao and the plugin use under full load.\n\n" +
			"Besides the challenge and the login, a check-in has three requests, by which a host notices a new CA, a changed name and a revocation. " +
			"An auth plugin cannot read the PKI mount, so the login cannot answer them.",
		[]namedMetric{
			{"check_in_ms", noTarget("ms of CPU time per check-in")},
			{"check_in_ms_secrets", noTarget("the same with one shared secret")},
		},
	},
	{
		"A whole fleet",
		"The built `omen` applies one fleet.toml to one node with an audit log. The hosts are simulated, are enrolled by TPM ID, and have two services each. " +
			"Each service has seven stored certificates, six of them expired. The default tidy settings keep about that many, whether the fleet is five days or a month old. " +
			"The rotation is the three runs of `omen ca replace`. Every host checks in after the first, and renews after the second. Its old certificates are then revoked, to save waiting a day. " +
			"Growth is the cost per host ÷ the same in a fleet a tenth as large. The two fleets have a server each, and take each step in turn. The commands that only read run three times, and their seconds are the mean. `omen hosts` runs with `--expires`.",
		slices.Concat(lifecycleMetrics(100), lifecycleMetrics(defaultFleetSize), lifecycleMetrics(largeFleetSize)),
	},
	{
		"Single hosts and the audit log",
		"The built `omen` works on 1,000 simulated hosts, with two services each, seven stored certificates per service, and no Keylime. " +
			"The node has the audit and telemetry settings of the [manual](../docs/production.md). A stub responds to SSH commands. Requests are counted in the audit log, and response bodies at a proxy.\n\n" +
			"The status timer has the token that the [manual](../docs/monitoring.md#check-the-whole-fleet-on-a-timer) creates. " +
			"Only `status_cpu_over_reads_keylime` has a fleet with Keylime, in which a simulated host reports all hosts as attested. " +
			"The polls are those of a real omen-agent and verifier, with 100 attested pull agents that do not change. A larger fleet needs less for each host.",
		[]namedMetric{
			{"apply_one_host_requests", atMost(80, "requests of `omen apply NAME`, with no new name")},
			{"host_response_bytes_growth", atMost(1.1, "bytes that `omen host NAME` receives ÷ the same in a fleet a tenth as large")},
			{"approve_requests_per_host", atMost(2.1, "requests of `omen approve` for one new host ÷ hosts in the fleet")},
			{"audit_mb_per_host_day", atMost(1.7, "MB of audit log per host and day, computed from the next three rows")},
			{"audit_status_kb_per_host", noTarget("kB per host of the status timer, which runs 48 times a day")},
			{"audit_check_in_kb", noTarget("kB of a check-in, about 35 times a day")},
			{"audit_renewal_kb", noTarget("kB of a renewal, 1.6 times a day")},
			{"audit_mb_per_host_day_secret", noTarget("MB per day of a host that fetches one shared secret")},
			{"audit_check_in_kb_secret", noTarget("kB of that host's check-in, 160 times a day")},
			{"audit_keylime_over_plain", atMost(1.1, "audit bytes per host and day with Keylime's polls ÷ without, computed from the next row")},
			{"audit_poll_kb", noTarget("kB of a poll for all hosts, 1,440 times a day")},
			{"status_cpu_over_reads", atMost(2.2, "CPU time of `omen`, OpenBao and the plugin for the status timer ÷ the server's for reading each PKI role and identity")},
			{"status_cpu_over_reads_secrets", atMost(2.5, "the same when each host has five shared secrets")},
			{"status_cpu_over_reads_keylime", atMost(2.2, "the same without secrets, when one service of each host is a Keylime agent; the reads include its certificate, whose IP addresses OpenBao does not list")},
		},
	},
	{
		"The agent",
		"The built omen-agent with a real OpenBao, swtpm as its TPM, stubs as Keylime's services, and its state on a tmpfs. TPM commands are counted at the TPM's socket, on hosts whose AK is pinned and persisted. " +
			"Default settings are keys sealed to PCR 7, no secrets, and a TPM without a persistent storage root key. " +
			"Memory is read from /proc/PID/status of one `omen-agent run` with one certificate, after it has renewed 100 times (20 in a short run), while it waits and the values have not changed for a second. " +
			"The agent returns freed memory to the kernel before each wait, so it uses more during a renewal. " +
			"Each renewal is caused by a changed `ttl` and SIGHUP; the benchmark advances the process's CLOCK_BOOTTIME to skip the minute between renewals.",
		[]namedMetric{
			{"tpm_commands_renewal_default_1", atMost(7, "TPM commands of a renewal of one certificate, default settings")},
			{"tpm_commands_renewal_default_4", atMost(12, "TPM commands of a renewal of four certificates, default settings")},
			{"tpm_commands_unseal_default_1", noTarget("TPM commands of unsealing one key at boot, default settings")},
			{"tpm_commands_unseal_default_4", noTarget("TPM commands of unsealing four keys at boot, default settings")},
			{"tpm_commands_renewal_file", atMost(1, `TPM commands of a renewal of four certificates, key = "file"`)},
			{"tpm_commands_renewal_tpm", atMost(5, `TPM commands of a renewal of one certificate, key = "tpm" and a persistent storage root key`)},
			{"reload_handshakes_refused", atMost(0, "handshakes that nginx refused to four clients while its certificate was renewed five times, default settings but a persistent storage root key")},
			{"agent_own_ms_per_certificate", atMost(10, `ms of the agent's own work (all but network, restarts and probes) per certificate, key = "file"`)},
			{"agent_own_over_bare_parts", atMost(2.3, `the agent's own work ÷ its bare parts (one quote; key, CSR and chain check per certificate; the same files written and fsynced, in the state directory and in the services' directory), key = "file"`)},
			{"agent_private_mib", atMost(10, "MiB of private memory (RssAnon + VmSwap), default settings")},
			{"agent_resident_mib", atMost(28.7, "MiB of resident memory (VmRSS, which includes the mapped binary), default settings")},
			{"agent_binary_mib", atMost(22.5, "MiB of omen-agent, static")}, // also maxAgentSize in tools/package
		},
	},
	{
		"Services that restart",
		"In a private network, with Keylime's own verifier and registrar: the longest time in which no client completes a TLS handshake, while omen-agent renews the service's certificate (stop, start, probes) ÷ while the service is only stopped by TERM and started again. The two cases are measured alternately.",
		[]namedMetric{
			{"restart_over_bare_verifier", atMost(1.1, "the verifier")},
			{"restart_over_bare_registrar", atMost(1.1, "the registrar")},
			{"restart_seconds_verifier", noTarget("seconds without the verifier, of a renewal")},
			{"restart_seconds_registrar", noTarget("seconds without the registrar, of a renewal")},
		},
	},
	{
		"Polling Keylime",
		"omen-agent run polls a real verifier and registrar (SQLite) with 1,000 simulated push or pull agents, and reports to OpenBao, all on one machine. " +
			"Each agent belongs to a host with attest and is attested: a push agent by a change in the database, and a pull agent by one valid quote. Polls alternate with downloads of the verifier's list (GET /v2.1/agents/?bulk=True).\n\n" +
			"The push agents have a runtime policy, so omen-agent checks their IMA logs when it starts and then hourly, 32 in a poll. " +
			"The verifier has no bulk request for the logs, so those polls are slower and have their own row. " +
			"With 1,000 agents and the default interval, they are about half of all polls. The simulated logs have two lines.",
		[]namedMetric{
			{"keylime_poll_over_list", atMost(2, "seconds of a poll ÷ seconds of the list")},
			{"keylime_ima_poll_over_list", atMost(3, "the same for a poll that also checks IMA logs")},
			{"keylime_first_poll_over_list", noTarget("the same for the first poll after omen-agent starts")},
			{"keylime_poll_seconds", noTarget("seconds of a poll")},
			{"keylime_list_seconds", noTarget("seconds of the list")},
			{"keylime_add_seconds", noTarget("seconds of the polls that add the 1,000 agents to the verifier")},
			{"keylime_pull_poll_over_list", atMost(2, "with pull agents: seconds of a poll ÷ seconds of the list")},
			{"keylime_pull_first_poll_over_list", noTarget("the same for the first poll")},
			{"keylime_pull_poll_seconds", noTarget("seconds of a poll")},
			{"keylime_pull_list_seconds", noTarget("seconds of the list")},
			{"keylime_pull_add_seconds", noTarget("seconds of the polls that add the agents")},
		},
	},
	{
		"Checking hosts' programs",
		"The same fleet of 1,000 pull agents, with attest_programs. Each host has 400 packages and 4,000 digests. The verifier requests no quotes.\n\n" +
			"The quiet requests are those of omen-agent on the tenant's host, in 30 polls after a restart. " +
			"An update starts in the poll that sees the hosts' new lists, and ends with the last store. The new package is already in the cache, and omen-agent goes on polling. " +
			"It is compared with storing policies of the same size, four at a time, in one run before the update and one after it.\n\n" +
			"The last four rows use the real apt and signed local repositories, without OpenBao or Keylime.",
		append([]namedMetric{
			{"programs_quiet_requests_over_plain", atMost(1.1, "requests to OpenBao and the verifier in a quiet fleet, with the setting ÷ without")},
			{"programs_quiet_audit_over_plain", atMost(1.1, "the same for the bytes of OpenBao's audit log")},
			{"policy_add_cpu_over_no_hosts", atMost(2, "CPU time of `omen runtime-policy add` with one program, for a policy that no host uses ÷ the same with an empty verifier")},
			{"programs_update_100_over_store", atMost(2, "seconds to update 100 hosts' policies ÷ seconds in which the verifier stores them")},
			{"programs_update_1000_over_store", atMost(2, "the same for 1,000 hosts")},
			{"unattended_upgrade_list_writes", atMost(1, "writes of a host's package list, when apt is called as in one run of unattended-upgrades")},
		}, packageCacheMetrics...),
	},
	{
		"How long apt waits",
		"A host with attest_programs runs the real apt, omen-agent and Keylime's Python agent, with swtpm and an imitated IMA log. Two more hosts are simulated. " +
			"OpenBao, the verifier and omen-agent on the tenant's host are real, with the default intervals for polls and quotes. " +
			"Each policy has 7,800 digests and 1 MB, and the signed index has 69,000 packages, like Debian's. A stub of systemd starts the real downloads.\n\n" +
			"Each time is the median of ten installations of a new small package, after random pauses of up to 20 seconds. " +
			"The host runs each new program at once, and the run fails unless the verifier accepts it. The four situations are measured one after another. " +
			"The quiet rows are measured as in the section above, with a poll every four seconds.",
		[]namedMetric{
			{"apt_wait_seconds", atMost(15, "seconds that apt waits for omen-agent's hook")},
			{"apt_wait_over_least", atMost(2.5, "that wait ÷ the download, the verifier's store of the policy and two quote intervals")},
			{"apt_install_seconds", noTarget("seconds of the whole `apt-get install`")},
			{"apt_wait_stalled_source_over_usual", atMost(2, "the wait while another source of the tenant's host never responds ÷ `apt_wait_seconds`")},
			{"apt_wait_broken_download_over_usual", atMost(2, "the same with a package in apt's cache that the tenant's host cannot download")},
			{"apt_wait_stalled_log_over_usual", atMost(1.2, "the same while another host never sends its IMA log")},
			{"apt_quiet_requests_over_plain", atMost(1.1, "requests to OpenBao and the verifier while nothing changes, with the setting ÷ without")},
			{"apt_quiet_audit_over_plain", atMost(1.1, "the same for the bytes of OpenBao's audit log")},
		},
	},
	{
		"The verifier's capacity",
		"A real verifier (SQLite) requests quotes from simulated pull agents over mTLS, and checks their ECDSA signatures. " +
			"Each host has attest_programs, with a policy of 7,800 digests and 1 MB, like a Debian server with one kernel. Its IMA log does not grow. " +
			"There are 20 hosts at the default `quote_interval` of 2 seconds, and 200 at 30 seconds. " +
			"The CPU time is that of all of the verifier's processes over two minutes, and includes omen-agent's polls.",
		verifierMetrics,
	},
	{
		"Backups and restores",
		"One machine with OpenBao and Keylime's two SQLite databases. Each host stands for 30 kB of random data in OpenBao, and 8 kB in each database. " +
			"It also has a runtime policy in Omen's format, with the 7,800 digests of a Debian server. " +
			"Each host has one of three states of the base system, four kernels and 20 services, at random. " +
			"The restore's time leaves out the starts of OpenBao, and both sides wait until OpenBao has loaded the snapshot.",
		backupMetrics,
	},
	{
		"The first hour",
		"The commands of the guides for nginx and for adding hosts, typed on fresh machines with a real systemd, nginx and software TPMs: from an OpenBao that runs to certificates that nginx serves on two hosts. Installing the packages counts.",
		[]namedMetric{
			{"first_host_commands", atMost(5, "commands typed until the first host serves, the server's part included")},
			{"next_host_commands", atMost(0, "commands typed on a further host that ssh reaches")},
			{"next_host_commands_no_ssh", atMost(2, "commands for a further host without SSH: the join command and the approval")},
			{"next_host_fleet_lines", atMost(2, "lines of fleet.toml for a further host")},
			{"host_files_by_hand", atMost(0, "files that you write on a host, besides nginx's own configuration")},
			{"safe_site_commands", atMost(6, "commands from the end of the quick start through the checklist's first five items")},
			{"restore_commands", atMost(3, "commands that restore a lost machine, after its packages are installed")},
			{"first_hour_seconds", atMost(60, "seconds until both hosts serve")},
		},
	},
}
