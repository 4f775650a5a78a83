// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"strings"
	"testing"
)

// What cannot be used of a list is named, and the rest is imported.
func TestPartOfAList(t *testing.T) {
	tpm := strings.Repeat("2a", 32)
	ansible := func(vars string) string { return `{"_meta": {"hostvars": {"a.test": {` + vars + `}}}}` }
	for _, c := range []struct{ list, setting, remark string }{
		{"host,ip\na.test,\nweb_12,\nb.test,10.0.0.256\n", "", `left out: list:3: "web_12" is not a host name`},
		{"host\nb.prod.test\na.test\nb.stage.test\nb.stage.test\n", "", "would both be host b"},
		{"host,rack\na.test,19\" rack\n", "", "ignored columns: rack"},
		{"host,rack,note,ip\na.test,19\" or 21\", \"two,\nlines\",10.0.0.3\n", "address = \"10.0.0.3\"\n", "ignored columns: rack"},
		{"host,note\nb.test,\"open\na.test,\"closed\"\nweb_12,\n", "", "list:2: a quote is not closed"},
		{"host,note\nb.test,\"open\na.test,\nweb_12,\n", "", `list:4: "web_12"`},
		{"host,ssh user\na.test,\nb.test,John Doe\n", "", "list:3: invalid ssh_user"},
		{"host,ssh port\nb.test,ssh\na.test,\n", "", `list:2: invalid ssh address "b:ssh"`},
		{"host,tpm\nb.test," + tpm + "\na.test,\nc.test," + tpm + "\n", "", "list:4: host c has the same TPM as host b"},
		{`{"count": 120, "next": "https://netbox.test/?offset=1", "results": [{"name": "a.test"}]}`, "", "1 of 120"},
		{`{"count": 2, "next": "x", "results": [{"name": "a.test"}]} {"count": 2, "next": null, "results": [{"name": "a.test", "ip": "10.0.0.3"}]}`, "address = \"10.0.0.3\"\n", ""},
		{ansible(`"ansible_host": "{{ inventory_hostname }}.mgmt"`), "address = \"a.test.mgmt\"\n", ""},
		{ansible(`"ansible_host": {"__ansible_unsafe": "10.0.0.3"}`), "address = \"10.0.0.3\"\n", ""},
		{ansible(`"ansible_user": "{{ admin }}", "ansible_port": "{{ port }}"`), "", "ansible_user is a template"},
	} {
		if got := written(t, c.list, Wish{Program: "nginx"}); got != "[host.a]\n"+c.setting+`nginx = ["a.test"]` {
			t.Errorf("%s:\n%s", c.list, got)
		}
		found, _ := List("list", []byte(c.list), Wish{})
		if remarks := strings.Join(found.Remarks, "\n"); !strings.Contains(remarks, c.remark) || (remarks == "") != (c.remark == "") {
			t.Errorf("%s: %s", c.list, remarks)
		}
	}
}
