// SPDX-License-Identifier: Apache-2.0

package scenarios

// A Part is a sequence of steps that make one point.
type Part struct {
	Title string
	Steps []Step
}

// DemoParts returns the parts of the demo. They start with two hosts on which Keylime is only
// installed. The operator uses only omen and one fleet.toml. Each step depends on the steps before it.
func DemoParts() []Part {
	return []Part{
		{Title: "Hosts get certificates, renew them and stay attested", Steps: []Step{
			{"Both hosts start", StartFleetHosts},
			{"OpenBao starts on spire", StartFreshOpenBao},
			{"Keylime is installed, without certificates", InstallStockKeylime},
			{"The operator sets up OpenBao", InitFleet},
			{"The operator lists both hosts in fleet.toml, and this is the entry for auth", PlanFleet},
			{"Both hosts log in with their TPMs, get certificates and start Keylime", ApplyFleet},
			{"Keylime's tenant reaches the verifier and the registrar with mutual TLS", QueryAsTenant},
			{"The operator lists the programs that auth may run", StorePolicy},
			{"Omen adds auth to the verifier", WaitForAttestation},
			{"Both hosts renew, and Keylime serves the new certificates", RenewAgain},
			{"auth is still attested", CheckStillAttested},
		}},
		{Title: "Strangers and tampered hosts are refused", Steps: []Step{
			{"A stranger runs the join command, and gets no certificate without approval", CheckUnapprovedHostRejected},
			{"Keylime does not accept auth's certificate as an administrator's", CheckServerCertRejected},
			{"Keylime also refuses another service's client certificate", CheckForeignClientRejected},
			{`The operator sets boot = "enforce" for auth`, EnforceBoot},
			{"auth's boot measurements change, so it cannot renew", CheckChangedPCRRejected},
			{"The operator sees what has changed", ShowBootChange},
			{"auth runs /tmp/miner, which the policy does not allow", ViolatePolicy},
			{"Omen quarantines auth", WaitForQuarantine},
		}},
		{Title: "An unattested host loses its secret", Steps: []Step{
			{"The operator repairs and reboots auth, and ends its quarantine", EndQuarantine},
			{"The operator gives auth a secret, for as long as it is attested", RequireAttestation},
			{"A user on auth stops the attestation, with a file name that Keylime can't read", StopAttestation},
			{"auth reboots, is attested again, and gets its secret back", ResumeAttestation},
			{"The fleet is healthy again", WaitForHealthyFleet},
		}},
		// This part comes last, because "omen status" reports the attempt for a day.
		{Title: "Only root can act as a host", Steps: []Step{
			{"The user keylime on auth can use the TPM, but cannot log in as the host", CheckKeylimeUserRejected},
		}},
	}
}

// FleetSteps returns the steps of all [DemoParts].
func FleetSteps() (steps []Step) {
	for _, part := range DemoParts() {
		steps = append(steps, part.Steps...)
	}
	return steps
}
