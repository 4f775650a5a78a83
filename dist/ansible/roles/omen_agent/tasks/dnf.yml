# SPDX-License-Identifier: Apache-2.0
- name: Copy the signing key
  ansible.builtin.copy:
    src: "{{ omen_agent_signing_key }}"
    dest: /etc/pki/rpm-gpg/omen.asc
    mode: "0644"
  register: omen_agent_key

- name: Add the repository
  ansible.builtin.yum_repository:
    name: omen
    description: Omen
    baseurl: "{{ omen_agent_repository }}/rpm"
    gpgkey: file:///etc/pki/rpm-gpg/omen.asc
    gpgcheck: true
    repo_gpgcheck: true
    skip_if_unavailable: false
    mode: "0644"
  register: omen_agent_source

# Check mode writes neither file, so dnf could not find the package.
- name: Install the package
  ansible.builtin.dnf:
    name: omen-agent
    state: present
  when: not (ansible_check_mode and (omen_agent_key is changed or omen_agent_source is changed))
