# Upgrades all packages and reboots, one host after the other. With `graceful` in vipd.toml, open
# connections get that long to finish, and only those that are still open then are reset. See hosts.md.
- name: Patch and reboot the load balancers in turn
  hosts: vipd
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true

  tasks:
    # This also fails on a host that an operator has put into standby, so the play never lifts that.
    - name: Wait until the cluster can do without this host
      ansible.builtin.command: vipctl wait
      changed_when: false

    # A reboot alone would drain, too, but an upgrade may restart the proxy before that.
    - name: Hand over, and let the open connections finish
      ansible.builtin.command: vipctl standby --reason patch.yml
      changed_when: true

    - name: Upgrade all packages
      ansible.builtin.apt:
        update_cache: true
        upgrade: safe
      tags: upgrade

    - name: Reboot
      ansible.builtin.reboot:
        test_command: systemctl is-active vipd

    - name: Let this host serve again
      ansible.builtin.command: vipctl resume
      changed_when: true

    - name: Wait until this host is ready
      ansible.builtin.command: vipctl wait
      changed_when: false
