// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"funlab.casa/omen/install"
)

// Act is what an order asks for.
type Act string

// The acts.
const (
	Install Act = "install" // install, reload, probe
	Refuse  Act = "refuse"  // install, reload, and roll back as after a failed probe
	Unseal  Act = "unseal"  // what a host does at boot
	Remove  Act = "remove"  // uninstall
	Trust   Act = "trust"   // leave exactly Order.Roots in the system trust store
)

// Order is one installation, as the tests hand it to the program.
type Order struct {
	Root       string // the host's root directory
	Act        Act
	Set        install.Set
	Inseparate bool // renameat2 has no RENAME_EXCHANGE
	Items      []Item
	Roots      string // PEM, for Trust
}

// Item is an install.Item that can be written down: its keys are worth nothing.
type Item struct {
	Name, Profile          string
	Chain, Key, Sealed, CA string // PEM; Sealed is what seal makes
	Usage                  x509.ExtKeyUsage
	Files                  install.Files
	Output                 install.Output
	Service                install.Service
}

// The words that the program prints as it goes.
const (
	SaysProbing = "probing" // Install and Reload have returned
	SaysProven  = "proven"  // Probe has returned, and nothing was wrong
)

// errForcedRollback is what a probe would say.
var errForcedRollback = errors.New("refused, as ordered")

// Load reads an order from a file.
func Load(path string) (Order, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return Order{}, err
	}
	var req Order
	return req, json.Unmarshal(data, &req)
}

// Perform carries an order out as the agent would.
func (req Order) Perform(ctx context.Context, progress io.Writer) error {
	if req.Inseparate {
		if err := disableRenameExchange(); err != nil {
			return fmt.Errorf("forbid RENAME_EXCHANGE: %w", err)
		}
	}
	installer := &install.Installer{Root: req.Root, Set: req.Set, Outage: 10 * time.Second}
	switch req.Act {
	case Unseal:
		_, err := installer.Unseal(ctx, fakeUnseal)
		return err
	case Trust:
		return req.updateTrustStore(ctx)
	case Remove:
		_, err := installer.Uninstall(ctx, req.installItems())
		return err
	}
	change, err := installer.Install(ctx, req.installItems())
	if err != nil {
		return err
	}
	if err = change.Reload(ctx); err == nil {
		err = req.probe(ctx, change, progress)
	}
	if err != nil {
		rollbackErr := change.RollBack(ctx)
		return errors.Join(err, rollbackErr, change.Close())
	}
	fmt.Fprintln(progress, SaysProven)
	return change.Close()
}

func (req Order) probe(ctx context.Context, change *install.Change, progress io.Writer) error {
	if req.Act == Refuse {
		return errForcedRollback
	}
	fmt.Fprintln(progress, SaysProbing)
	return change.Probe(ctx)
}

func (req Order) installItems() []install.Item {
	var items []install.Item
	for _, src := range req.Items {
		item := install.Item{
			Name: src.Name, Profile: src.Profile, Chain: []byte(src.Chain), Key: install.KeyPEM(src.Key), CA: []byte(src.CA),
			Usage: src.Usage, Files: src.Files, Output: src.Output, Service: src.Service,
		}
		if src.Sealed != "" {
			item.Sealed = []byte(src.Sealed)
		}
		items = append(items, item)
	}
	return items
}

// fakeSeal stands for the TPM: it wraps a key so that it is no key any more.
func fakeSeal(key string) string { return base64.StdEncoding.EncodeToString([]byte(key)) }

func fakeUnseal(_ context.Context, sealed []byte, _ *x509.Certificate) (install.KeyPEM, error) {
	key, err := base64.StdEncoding.DecodeString(string(sealed))
	return install.KeyPEM(key), err
}
