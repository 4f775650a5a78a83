// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/dial"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// JoinCommand returns the "omen-agent join" command for a host. The profile names and other
// arguments in args are validated and appended to the command.
func JoinCommand(bao *openbao.Client, args []string) []string {
	f := bao.RequireFleet()
	programs, _, err := program.SplitArgs(args)
	bao.Fail(err)
	for _, name := range programs {
		p, _ := program.Find(name)
		if f.KeylimeClients == nil && slices.ContainsFunc(p.Certificates, func(c program.Certificate) bool { return c.Keylime }) {
			bao.Failf(`run "omen init --keylime" to create it`, "%s is a Keylime profile, but the fleet has no CA for Keylime's clients", name)
		}
	}
	if bao.Err() != nil {
		return nil
	}
	return append([]string{"omen-agent", "join", joinAddress(firstReachable(bao, f.Addresses), &f.Document), f.Digest}, args...)
}

// joinAddress returns the address argument of the join command. It appends the namespace and path
// of the auth method, unless the method is mounted at the default path auth/tpm.
func joinAddress(address string, document *joindoc.Document) string {
	mount := strings.TrimPrefix(document.Namespace+"/"+document.AuthPath, "/")
	if mount == "auth/tpm" {
		return address
	}
	return strings.TrimSuffix(address, "/") + (&url.URL{Path: "/v1/" + mount}).String()
}

// firstReachable returns the first address at which OpenBao responds. If there is only one address,
// it is returned without being probed.
func firstReachable(bao *openbao.Client, addresses []string) string {
	if len(addresses) == 1 {
		return addresses[0]
	}
	const headStart = 5 * time.Second // delay before the next address is also tried
	address, err := dial.FirstSuccess(bao.Context(), addresses, headStart, func(ctx context.Context, address string) (string, error) {
		idx := bao.WithContext(ctx).WithAddress(address, "").WithAddressSource(openbao.PublishedAddress)
		idx.VerifiedChains()
		return address, idx.Err()
	})
	bao.Fail(err)
	return address
}

// Approval is the result of [Approve]. Its fields are filled in when the plan is executed.
type Approval struct {
	Host     string `json:"host"`
	Approved bool   `json:"approved"`         // false until the machine has logged in
	TPMID    string `json:"tpm_id,omitempty"` // TPM ID of the approved machine
	Expires  string `json:"until,omitempty"`  // when the approval expires if the machine does not log in
}

// Approve plans to enrol the machine that displays the given code under the name host. A pending
// machine is enrolled immediately. Otherwise the approval takes effect when the machine logs in.
func Approve(bao *openbao.Client, host string, code attest.Code) (*plan.Plan, *Approval) {
	bao.Fail(attest.CheckHostName(host))
	p := &plan.Plan{Bao: bao}
	approval := &Approval{Host: host}
	change := ApprovalChange(bao, host, code, bao.RequireFleet().Role)
	p.Add("approve the machine as " + host).Action = func(bao *openbao.Client) error {
		response := bao.Apply(change)
		approval.Approved, _ = response["approved"].(bool)
		approval.TPMID, _ = response["tpm_id"].(string)
		approval.Expires, _ = response["expires"].(string)
		if err := bao.Err(); openbao.IsResponseError(err) && strings.Contains(err.Error(), "already exists") {
			return errhint.Errorf(ExistingHostHint(host, code), "%w", err)
		}
		return bao.Err()
	}
	return p, approval
}

// ExistingHostHint is the hint for an approval under the name of an existing host.
func ExistingHostHint(host string, code attest.Code) string {
	return "give the machine another name. If it is the same host with a new TPM, run: " + termsafe.Command("omen", "replace-tpm", host, code.String())
}

// Deny plans to ban the TPM of the pending machine that displays the given code. It fails unless
// exactly one pending machine has that code.
func Deny(bao *openbao.Client, code attest.Code) (p *plan.Plan, machine openbao.PendingMachine) {
	p = &plan.Plan{Bao: bao}
	switch pending := bao.Pending(code); len(pending) {
	case 0:
		bao.Failf(`compare the code with the one that the machine shows. To list the waiting machines, run "omen pending"`, "no machine with the code %s is waiting", code)
	case 1:
		machine = pending[0]
		p.Add("ban the machine's TPM", openbao.Write(bao.AuthPath+"/pending/"+string(machine.ID)+"/deny", nil))
	default:
		bao.Failf("deny one by its full TPM ID: "+termsafe.Command("bao", "write", "-force", bao.AuthPath+"/pending/TPM_ID/deny"), "%d machines with the code %s are waiting", len(pending), code)
	}
	return p, machine
}

// ApprovalChange returns the request that approves the machine with this code as a host.
func ApprovalChange(bao *openbao.Client, host string, code attest.Code, role string) openbao.Change {
	return openbao.Write(bao.AuthPath+"/approval/"+host, openbao.Fields{"code": string(code), "roles": role})
}
