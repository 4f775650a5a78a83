// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"math"

	"funlab.casa/omen/bench/logins"
)

// A figure is what is said about a number beside its value.
type figure struct {
	about string
	least float64 // wanted: at least; 0 is no bound
	most  float64 // wanted: at most; +Inf is no bound
}

var unbounded = math.Inf(1)

func atLeast(bound float64, about string) figure { return figure{about, bound, unbounded} }

func atMost(bound float64, about string) figure { return figure{about, 0, bound} }

func plain(about string) figure { return figure{about, 0, unbounded} }

func (f figure) bounded() bool { return f.least > 0 || f.most < unbounded }

func (f figure) met(value float64) bool { return value >= f.least && value <= f.most }

// A section is figures that stand in one table.
type section struct {
	title, intro string
	figures      []named
}

type named struct {
	name string
	figure
}

// sections are everything that is measured.
var sections = append(always, section{
	"Large fleets",
	"One node, one mount. Hosts are imported in parts of 1,000, while one host logs in all the time; lists are read whole; the server is stopped and started again. Measured by `make bench-scale`.",
	scale(),
})

// scale are the figures of large fleets, size by size.
func scale() (list []named) {
	for _, size := range logins.Sizes {
		for _, row := range []struct{ what, about string }{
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
			list = append(list, named{fmt.Sprintf("scale_%d_%s", size, row.what), plain(row.about)})
		}
	}
	return list
}

var always = []section{
	{
		"Verification, by itself",
		"Processor time of one process, garbage collection included, in slices of 40 ms taken in turn; the same proof of a TPM " +
			"(RSA-2048 EK with a chain of two RSA-3072 certificates, 16 PCRs, an event log of 45 kB with 116 events) for each verifier. " +
			"Omen's share includes the verdict of a boot policy and the Secure Boot state, go-tpm-tools' its machine state; go-attestation is not asked for its Secure Boot state.",
		[]named{
			{"verify_renewal_over_ecdsa", atMost(1.15, "all that a renewal makes the server compute ÷ one bare ECDSA P-256 verification")},
			{"verify_login_over_goattestation", atMost(0.8, "a first login (EK chain, credential, quote, event log) ÷ the same by go-attestation v0.6.4")},
			{"verify_login_over_gotpmtools", atMost(0.8, "the same ÷ the same by go-tpm-tools v0.4.7")},
			{"verify_login_alloc_over_log", atMost(4, "bytes that a first login allocates ÷ the event log's")},
		},
	},
	{
		"Logins through OpenBao",
		"Rate of the tpm method's logins, challenge and login counted as one, ÷ the rate of the other's on the same server, in slices taken in turn. " +
			"null is a plugin that answers the same two requests with bodies of the same size and does nothing. single is one node, raft3 the leader of three; c1 and c16 are the callers. " +
			"The servers keep their data on a disk and write an audit log; servers and callers share the machine. A caller keeps its connection and signs with a key in memory.",
		[]named{
			{"login_over_null_single_c1", atLeast(0.9, "over the plugin that does nothing")},
			{"login_over_null_single_c16", atLeast(0.9, "over the plugin that does nothing")},
			{"login_over_null_raft3_c1", atLeast(0.9, "over the plugin that does nothing")},
			{"login_over_null_raft3_c16", atLeast(0.9, "over the plugin that does nothing")},
			{"login_over_approle_raft3_c16", plain("over AppRole with its default service tokens")},
			{"login_over_cert_raft3_c16", plain("over cert auth with its default service tokens")},
			{"login_over_approle_batch_raft3_c16", plain("over AppRole with batch tokens")},
			{"login_over_cert_batch_raft3_c16", plain("over cert auth with batch tokens")},
			{"raft_writes_per_login", atMost(0, "raft writes over 1,000 renewals, less those of an idle span of the same length and the bulk of last-seen times, ÷ 1,000")},
			{"raft_last_seen_writes", plain("bulk writes of last-seen times during those 1,000 renewals")},
		},
	},
	{
		"Reports and plans",
		"One node. Logins are measured as above, while one report of each of 10,000 hosts arrives, evenly over the slices of both plugins. " +
			"The plan is of 1,000 hosts that have reported one certificate each, in turn with a reading of each host's record and PKI role; both make 16 requests at a time. omen status checks the same hosts, with the fleet file.",
		[]named{
			{"login_over_null_reports_c1", atLeast(0.9, "over the plugin that does nothing, while reports arrive")},
			{"login_over_null_reports_c16", atLeast(0.9, "the same with 16 callers")},
			{"plan_over_records", atMost(2, "seconds of a plan ÷ seconds to read the records")},
			{"status_over_plan", atMost(2, "seconds of omen status ÷ seconds of a plan, for the same hosts")},
		},
	},
	{
		"Renewals through OpenBao",
		"Whole renewals: challenge, login and two signatures for P-256 keys that the host made beforehand ÷ what somebody would use in their place, an AppRole login with its default service token and two pki/issue of P-256. " +
			"Same cluster of three nodes, same run, 16 callers, slices taken in turn. Beside it the plugin that does nothing, in the place of the tpm method, served by the SDK as plugins usually are.",
		[]named{
			{"renewal_over_approle_issue_raft3_c16", atLeast(1.2, "every certificate stored, every call to the leader")},
			{"renewal_null_over_approle_issue_raft3_c16", plain("the same with the plugin that does nothing")},
			{"renewal_no_store_over_approle_issue_raft3_c16", atLeast(1.5, "no_store on both sides, callers spread over the nodes")},
			{"renewal_no_store_null_over_approle_issue_raft3_c16", plain("the same with the plugin that does nothing")},
		},
	},
	{
		"A herd after a power cut",
		"TPMs in software, each with its own keys and a client of its own (the agent's: new connection, three addresses, retries), enrolled and pinned beforehand, " +
			"with reset counters one higher, attest at the same moment against three nodes; callers and servers share the machine, the one process that is all hosts connects 256 of them at a time, and raft's time-outs are twice OpenBao's own. Medians of three. " +
			"Refused is a host of which a challenge or login ended with a refusal or an HTTP error, even if it came in by the next; calls that ended without an answer are told beside the figures.",
		[]named{
			{"herd_10000_seconds", plain("until the last of 10,000 is in")},
			{"herd_10000_p99_seconds", plain("until 99 of 100 are in")},
			{"herd_10000_refused", atMost(0, "hosts that were told a refusal or an HTTP error; the worst of the rounds")},
			{"herd_cost_growth_1000_to_10000", atMost(1.1, "seconds a host at 10,000 ÷ at 1,000")},
			{"plugin_rss_mib", plain("MiB, the most that a node's plugin had")},
		},
	},
	{
		"The agent",
		"In a world of its own: swtpm as TPM, state in memory.",
		[]named{
			{"tpm_commands_renewal_file", atMost(1, "TPM commands of one renewal with file keys, AK pinned and persisted")},
			{"tpm_commands_renewal_tpm", atMost(5, "of one renewal with one key in the TPM, storage root persistent")},
			{"reload_handshakes_refused", atMost(0, "handshakes that nginx refused to four clients while its certificate was renewed five times")},
			{"agent_own_ms_per_certificate", atMost(10, "ms of the agent's own work (all but network, restarts and probes) per certificate")},
			{"agent_own_over_bare_parts", atMost(2, "the agent's own work ÷ its bare parts (one quote; key, CSR and chain check per certificate; the same files written and fsynced, in the store and in the services' folder)")},
			{"agent_rss_mib", atMost(20, "MiB of the loop of the agent while it waits, after a hundred renewals, in a smaller test program. omen-agent run maps more of its own binary: with secrets it had 24 MiB resident, 7 of them its own")},
			{"agent_binary_mib", atMost(21, "MiB of omen-agent, static")},
		},
	},
	{
		"Services that restart",
		"In a world of its own, with Keylime's own verifier and registrar: the longest time in which nobody completes a TLS handshake, while omen-agent renews the service's certificate (stop, start, probes) ÷ while the service is only stopped by TERM and started again. In turn.",
		[]named{
			{"restart_over_bare_verifier", atMost(1.1, "the verifier")},
			{"restart_over_bare_registrar", atMost(1.1, "the registrar")},
			{"restart_seconds_verifier", plain("seconds without the verifier, of a renewal")},
			{"restart_seconds_registrar", plain("seconds without the registrar, of a renewal")},
		},
	},
	{
		"Polling Keylime",
		"omen-agent run polls a real verifier and registrar (SQLite) with 1,000 push agents, and reports to OpenBao, all on one machine. " +
			"Each agent belongs to a host with attest and is attested. Polls alternate with downloads of the verifier's list (GET /v2.1/agents/?bulk=True).",
		[]named{
			{"keylime_poll_over_list", atMost(2, "seconds of a poll ÷ seconds of the list")},
			{"keylime_first_poll_over_list", plain("the same for the first poll after omen-agent starts")},
			{"keylime_poll_seconds", plain("seconds of a poll")},
			{"keylime_list_seconds", plain("seconds of the list")},
			{"keylime_add_seconds", plain("seconds of the polls that add the 1,000 agents to the verifier")},
		},
	},
	{
		"The first hour",
		"What the README says, typed on fresh machines with a real systemd, nginx and software TPMs: from an OpenBao that runs to certificates that nginx serves on two hosts. Installing the packages counts.",
		[]named{
			{"first_host_commands", atMost(5, "commands typed until the first host serves, the server's part included")},
			{"next_host_commands", atMost(0, "commands typed on a further host that ssh reaches")},
			{"next_host_commands_no_ssh", atMost(2, "commands for one that ssh does not reach: the line by which hosts join, and the approval")},
			{"next_host_fleet_lines", atMost(2, "lines of fleet.toml for a further host")},
			{"host_files_by_hand", atMost(0, "files that a person writes on a host")},
			{"first_hour_seconds", atMost(60, "seconds until both hosts serve")},
		},
	},
}
