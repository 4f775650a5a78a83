// SPDX-License-Identifier: Apache-2.0

package logins

import (
	"context"
	"fmt"

	"funlab.casa/omen/bench/load"
)

// tpmMethod enrols the fleet and returns its login method for the TPM plugin. It logs each host in
// once to pin its AK, so the measured logins are those of known hosts.
func (s *server) tpmMethod(ctx context.Context, f *fleet) (load.Method, error) {
	audience := s.leader.Address + "||auth/tpm"
	writes := []struct {
		path string
		data map[string]any
	}{
		{"config", map[string]any{"hardware_roots": f.vendorPEM, "audiences": []string{audience}}},
		{"role/" + role, map[string]any{
			"pcr_bank": "sha256", "pcrs": "0,1,2,3,4,5,6,7", "token_no_default_policy": true,
			"way_in": "allow-list", "ek_classes": "hardware",
		}},
	}
	for _, w := range writes {
		if err := s.write(ctx, "auth/tpm/"+w.path, w.data); err != nil {
			return load.Method{}, err
		}
	}
	method := s.newHostMethod("tpm", audience, f)
	for i, tpm := range f.tpms {
		id, err := tpm.ID()
		if err != nil {
			return method, err
		}
		record := map[string]any{"tpm_ids": []string{string(id)}, "roles": []string{role}}
		if err := s.write(ctx, fmt.Sprintf("auth/tpm/host/bench-%04d", i), record); err != nil {
			return method, err
		}
		if err := method.Login(ctx, i); err != nil {
			return method, fmt.Errorf("first login of host %d: %w", i, err)
		}
	}
	return method, nil
}

// newHostMethod returns a method that logs the fleet's hosts in to a plugin, each over its own
// connection.
func (s *server) newHostMethod(method, audience string, f *fleet) load.Method {
	clients := make([]*load.Client, len(f.tpms))
	for i := range clients {
		clients[i] = load.NewClient(s.leader.Address, s.roots, nil)
	}
	return load.Method{Name: method, Login: func(ctx context.Context, i int) error {
		_, err := challengeAndLogin(ctx, clients[i], "auth/"+method, audience, f.tpms[i])
		return err
	}}
}

// nullMethod returns the fleet's login method for the null plugin. It fails unless the null
// plugin's request and response bodies are about as large as those of the tpm method.
func (s *server) nullMethod(ctx context.Context, f *fleet) (load.Method, error) {
	audience := s.leader.Address + "||auth/"
	tpmTraffic, err := s.measureTraffic(ctx, "tpm", audience+"tpm", f)
	if err != nil {
		return load.Method{}, err
	}
	nullTraffic, err := s.measureTraffic(ctx, "null", audience+"null", f)
	if err != nil {
		return load.Method{}, err
	}
	if !withinFivePercent(tpmTraffic.Sent, nullTraffic.Sent) || !withinFivePercent(tpmTraffic.Received, nullTraffic.Received) {
		return load.Method{}, fmt.Errorf("a login of null has bodies of %+v bytes, of tpm %+v: change bench/null", nullTraffic, tpmTraffic)
	}
	return s.newHostMethod("null", audience+"null", f), nil
}

// measureTraffic returns the size of the request and response bodies of one login.
func (s *server) measureTraffic(ctx context.Context, method, audience string, f *fleet) (load.Traffic, error) {
	client := load.NewClient(s.leader.Address, s.roots, nil)
	defer client.Close()
	_, err := challengeAndLogin(ctx, client, "auth/"+method, audience, f.tpms[0])
	return client.Traffic(), err
}

// withinFivePercent reports whether b differs from a by less than 5%.
func withinFivePercent(a, b int) bool { return 20*max(a-b, b-a) < a }
