// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	// packagesPerHost gives each policy 4,000 digests, like a Debian server with a cloud kernel.
	packagesPerHost = 400
	// concurrentStores is the number of policies that the controller builds at once.
	concurrentStores = 4
	// storesPerReconnect is how often timeStores closes its idle connections. A connection stays with the verifier's
	// worker that has accepted it, so one worker may have them all. A new connection usually goes to an idle worker.
	storesPerReconnect = 10
)

// MeasurePrograms returns the metrics of attest_programs. It sets up a fleet of pull agents, as [Measure] does,
// and updates the policies of a tenth of them, and then of all.
func MeasurePrograms(ctx context.Context, network *testnet.Network, agents int) (map[string]float64, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	f, err := newFleet(ctx, network, agents, Pull, rareQuotes)
	if err != nil {
		return nil, err
	}
	addWithoutHosts, err := f.timePolicyAdds(ctx)
	if err != nil {
		return nil, err
	}
	if _, err := f.attestAll(ctx); err != nil {
		return nil, err
	}
	without, err := f.observeQuietFleet(ctx)
	if err != nil {
		return nil, err
	}
	if err := runSteps(ctx, f.servePackages, f.turnOnPrograms, f.awaitAnswers); err != nil {
		return nil, err
	}
	with, err := f.observeQuietFleet(ctx)
	if err != nil {
		return nil, err
	}
	metrics := compareQuietFleets("programs", with, without)
	if metrics["policy_add_cpu_over_no_hosts"], err = f.addOverNoHosts(ctx, addWithoutHosts); err != nil {
		return nil, err
	}
	for i, hosts := range []int{agents / 10, agents} {
		ratio, err := f.updateOverStore(ctx, hosts, strconv.Itoa(2+i))
		if err != nil {
			return nil, err
		}
		metrics[fmt.Sprintf("programs_update_%d_over_store", hosts)] = ratio
	}
	return metrics, nil
}

// turnOnPrograms gives all hosts the setting, and sends their lists. It marks their agents as added with
// their own policies, because this verifier would need an hour to delete an agent.
func (f *fleet) turnOnPrograms(ctx context.Context) error {
	if err := f.applyAttestPrograms(ctx); err != nil {
		return err
	}
	state, err := f.readState(ctx)
	if err != nil {
		return err
	}
	var cases strings.Builder
	for _, h := range state.Hosts {
		fmt.Fprintf(&cases, "WHEN '%s' THEN json_set(meta_data, '$.omen_revision', %d, '$.policy', '%s') ",
			h.Status.UUID, h.Settings.Revision, keylimestate.HostPolicyName(h.ProvenTPMID))
	}
	if _, err := f.execute(ctx, verifierDatabase, "UPDATE verifiermain SET meta_data = CASE agent_id "+cases.String()+"END"); err != nil {
		return err
	}
	// Naming the later versions as removed puts them into the cache, but not into the policies.
	list := listWithVersion("1")
	list.ConfigFiles = []packagelist.Package{benchPackage(0, "2"), benchPackage(0, "3")}
	return f.sendLists(ctx, state.Hosts, list)
}

func (f *fleet) applyAttestPrograms(ctx context.Context) error {
	_, err := f.run(ctx, `sed -i 's/^attest = true$/&\nattest_programs = true/' fleet.toml && omen apply --yes`)
	return err
}

func benchPackage(number int, version string) packagelist.Package {
	return packagelist.Package{Name: fmt.Sprint("p", number), Architecture: "amd64", Version: version}
}

// listWithVersion returns the list of a host that has the given version of the package p0.
func listWithVersion(version string) packagelist.List {
	list := packagelist.List{Installed: []packagelist.Package{benchPackage(0, version)}}
	for number := 1; number < packagesPerHost; number++ {
		list.Installed = append(list.Installed, benchPackage(number, "1"))
	}
	return list
}

func (f *fleet) sendLists(ctx context.Context, hosts []keylimestate.Host, list packagelist.List) error {
	client, err := f.network.Bao.AdminClient(ctx)
	if err != nil {
		return err
	}
	for _, h := range hosts {
		path := keylimestate.PackagesPath(openbao.DefaultAuthPath, h.Name)
		if _, err := client.Logical().WriteWithContext(ctx, path, map[string]any{"list": list.String()}); err != nil {
			return err
		}
	}
	return nil
}

func (f *fleet) readState(ctx context.Context) (*keylimestate.Fleet, error) {
	client, err := f.network.Bao.AdminClient(ctx)
	if err != nil {
		return nil, err
	}
	return keylimestate.ReadFleet(func(after string) (*keylimestate.Fleet, error) {
		secret, err := client.Logical().ReadWithDataWithContext(ctx, keylimestate.Path(openbao.DefaultAuthPath), keylimestate.PageQuery(after))
		if err != nil {
			return nil, err
		}
		text, _ := secret.Data["page"].(string)
		page := new(keylimestate.Fleet)
		return page, json.Unmarshal([]byte(text), page)
	})
}

// awaitAnswers runs the controller until it has answered all lists. The agents' quotes are changes in the database.
func (f *fleet) awaitAnswers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	c, err := startController(f.spire, pollInterval)
	if err != nil {
		return err
	}
	for {
		_, pollErr := c.nextPoll(ctx)
		state, err := f.readState(context.WithoutCancel(ctx))
		if err != nil {
			return err
		}
		h := firstUnanswered(state.Hosts)
		if h == nil {
			return c.process.Stop(time.Minute)
		}
		if pollErr != nil {
			return fmt.Errorf("%s has the answer %+v: %w", h.Name, h.Programs, pollErr)
		}
		if _, err := f.execute(ctx, verifierDatabase, "UPDATE verifiermain SET attestation_count = attestation_count + 2"); err != nil {
			return err
		}
	}
}

func firstUnanswered(hosts []keylimestate.Host) *keylimestate.Host {
	for _, h := range hosts {
		if !isAnswered(h) {
			return &h
		}
	}
	return nil
}

// isAnswered reports whether the controller has allowed every package in the host's list.
func isAnswered(h keylimestate.Host) bool {
	answer := h.Programs
	return answer != nil && answer.Stage == keylimestate.StageChecked && answer.List == h.ListDigest && answer.RefusedCount == 0
}

// updateOverStore lets some hosts name a new version of a package. It returns the time in which the controller
// updates their policies, divided by the time in which the verifier stores those policies. The latter is the mean
// of one run before the update and one after it, which evens out a drift in the machine's speed.
func (f *fleet) updateOverStore(ctx context.Context, count int, version string) (float64, error) {
	state, err := f.readState(ctx)
	if err != nil {
		return 0, err
	}
	hosts := state.Hosts[:count]
	before, err := f.timeStores(ctx, hosts)
	if err != nil {
		return 0, err
	}
	if err := f.sendLists(ctx, hosts, listWithVersion(version)); err != nil {
		return 0, err
	}
	update, err := f.timeUpdate(ctx, count)
	if err != nil {
		return 0, err
	}
	after, err := f.timeStores(ctx, hosts)
	if err != nil {
		return 0, err
	}
	fmt.Fprintf(os.Stderr, "bench: seconds for %d policies: %.2f to store, %.2f to update, %.2f to store\n",
		count, before.Seconds(), update.Seconds(), after.Seconds())
	store := (before + after) / 2
	return update.Seconds() / store.Seconds(), nil
}

// timeUpdate returns the time from the poll that sees the new lists to the last store. The controller
// goes on polling in that time.
func (f *fleet) timeUpdate(ctx context.Context, count int) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	c, err := startController(f.spire, defaultPollInterval)
	if err != nil {
		return 0, err
	}
	var stores []record
	for len(stores) < count {
		if _, err := c.nextPoll(ctx); err != nil {
			return 0, err
		}
		if stores, err = c.records("stored a host's runtime policy"); err != nil {
			return 0, err
		}
	}
	starts, err := c.records("updating hosts' runtime policies")
	if err != nil {
		return 0, err
	}
	return stores[count-1].Time.Sub(starts[0].Time), c.process.Stop(time.Minute)
}

// timeStores overwrites the policy of each host with a variant of the first host's policy.
func (f *fleet) timeStores(ctx context.Context, hosts []keylimestate.Host) (time.Duration, error) {
	verifier, err := f.verifierClient()
	if err != nil {
		return 0, err
	}
	session, err := verifier.Open(ctx)
	if err != nil {
		return 0, err
	}
	defer session.Close()
	policy, err := session.Policy(ctx, keylimestate.HostPolicyName(hosts[0].ProvenTPMID))
	if err != nil {
		return 0, err
	}
	policy = bytes.Replace(policy, []byte("{"), []byte("{ "), 1) // so that the database has to write it
	var group errgroup.Group
	group.SetLimit(concurrentStores)
	start := time.Now()
	for i, h := range hosts {
		group.Go(func() error {
			if i%storesPerReconnect == 0 {
				defer session.Close()
			}
			return session.StorePolicy(ctx, keylimestate.HostPolicyName(h.ProvenTPMID), policy, true)
		})
	}
	err = group.Wait()
	return time.Since(start), err
}

func (f *fleet) verifierClient() (*keylimeapi.Client, error) {
	tenant, err := f.spire.KeyPair("tenant")
	if err != nil {
		return nil, err
	}
	leaf, err := f.spire.InstalledCertificate("verifier")
	if err != nil {
		return nil, err
	}
	return keylimeapi.NewPinnedClient(probe.Address(f.spire.IP, 8881), leaf, &tenant), nil
}
