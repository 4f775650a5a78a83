// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"errors"
	"fmt"
	"reflect"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// planDocument adds the step that stores a new join document, if the current one is out of date.
func (i *initializer) planDocument() {
	d := &i.desired
	d.Version = joindoc.Version
	d.AuthPath = i.Bao.AuthPath
	d.Namespace = strings.Trim(i.Bao.Namespace, "/")
	d.TLSServerName = openbao.ServerName()
	d.ServerCA = i.serverCA()
	if len(i.newRootMounts) == 0 {
		_, err := d.Encode()
		i.Bao.Fail(err)
	}
	if !reflect.DeepEqual(*d, i.current) {
		step := i.Add("publish the join document, which tells hosts OpenBao's addresses and the CAs to trust")
		step.Action = i.storeDocument
		step.Script = i.storeDocumentScript()
	}
}

// fillRoots adds the roots of the newly created CAs to the new join document. It gets each root by
// calling rootPEM with that root's mount.
func (i *initializer) fillRoots(rootPEM func(mount string) string) {
	for _, m := range []*joindoc.Mount{&i.desired.PKI, i.desired.KeylimeClients} {
		if m != nil && i.newRootMounts[m.Path] != "" {
			m.Root = rootPEM(i.newRootMounts[m.Path])
		}
	}
}

// storeDocument stores the new join document and makes it the current one. Earlier documents are
// kept, so that join commands printed earlier still work.
func (i *initializer) storeDocument(bao *openbao.Client) error {
	i.fillRoots(func(mount string) string {
		chain := bao.Chain(mount, "default")
		return x509util.EncodePEM(chain[:min(1, len(chain))]...)
	})
	text, err := i.desired.Encode()
	bao.Fail(err)
	lock := bao.FleetLock()
	if lock == nil {
		if err := bao.Err(); err != nil {
			return err
		}
		return errors.New("the plugin is older than omen and does not support join documents")
	}
	// The revision guards only the time from here on.
	if bao.Fleet().Digest != i.currentDigest {
		bao.Failf("run the same command again", "the join document was changed after the plan was made, so it was not replaced")
	}
	bao.Apply(openbao.Write(bao.AuthPath+"/join-document", openbao.Fields{"document": string(text)}))
	bao.Apply(openbao.Write(bao.AuthPath+"/fleet", openbao.Fields{"revision": lock.Revision, "join_document": joindoc.Digest(text)}))
	return bao.Err()
}

// storeDocumentScript returns the shell equivalent of storeDocument. The script reads the new roots
// when it runs.
func (i *initializer) storeDocumentScript() []string {
	// The shell would interpret these characters in a here document, so replace them with JSON
	// escapes.
	replacements := []string{`\\`, `\u005c`, "$", `\u0024`, "`", `\u0060`}
	i.fillRoots(func(mount string) string {
		placeholder := fmt.Sprintf("ROOT %d", len(replacements))
		read := withFieldFlag("certificate", termsafe.Command("bao", "read", mount+"/cert/ca"))
		replacements = append(replacements, placeholder, "$("+read+` | awk '{printf "%s\\n", $0}')`)
		return placeholder
	})
	text, err := termsafe.JSON(i.desired)
	i.Bao.Fail(err)
	text = strings.NewReplacer(replacements...).Replace(text)
	lockPath := i.Bao.AuthPath + "/fleet"
	return []string{
		captureField("sha256", termsafe.Command("bao", "write", i.Bao.AuthPath+"/join-document", "document=-")+" <<END\n"+text+"\nEND\n"),
		captureField("revision", termsafe.Command("bao", "read", lockPath)),
		termsafe.Command("bao", "write", lockPath) + ` join_document="$sha256" revision="$revision"`,
	}
}
