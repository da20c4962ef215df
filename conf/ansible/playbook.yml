# Installs or upgrades vipd on Debian hosts whose proxy is already installed. See hosts.md.
- name: Set up vipd
  hosts: vipd
  become: true
  gather_facts: false
  any_errors_fatal: true
  # A new key must be loaded even if a later task fails, because the next run sees no change.
  force_handlers: true
  vars_files:
    - vault.yml

  tasks:
    - name: Copy the package
      ansible.builtin.copy:
        src: vipd.deb
        dest: /var/cache/vipd.deb
        mode: "0644"

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/vipd.deb
        # An older vipd.deb rolls back.
        allow_downgrade: true
      # An upgrade restarts vipd, so the hosts take turns.
      throttle: 1

    # The key comes first, because the validation of the configuration reads it.
    - name: Write the cluster key
      ansible.builtin.copy:
        content: "{{ vipd_key | trim }}\n"
        dest: /etc/vipd/secret
        owner: root
        group: root
        mode: "0600"
      no_log: true
      diff: false
      notify: Reload vipd

    # The URL of a webhook is a secret. To protect it here too, run `ansible-vault encrypt vipd.toml`.
    - name: Write the configuration
      ansible.builtin.copy:
        src: vipd.toml
        dest: /etc/vipd/vipd.toml
        owner: root
        group: vipd
        mode: "0640"
        validate: vipctl check %s
      diff: false
      notify: Reload vipd

    - name: Find the scripts that root has yet to allow
      ansible.builtin.command: vipctl check
      register: checked
      changed_when: false

    # Mail needs root, because sendmail does not work in the sandbox. Other scripts are yours to allow.
    - name: Allow the hook for mail
      ansible.builtin.lineinfile:
        path: /etc/vipd/allowed
        line: "{{ item }}"
        create: true
        owner: root
        group: vipd
        mode: "0640"
      loop: "{{ checked.stdout | default('') | regex_findall(mail_line, multiline=true) }}"
      vars:
        mail_line: 'script root /usr/lib/vipd/mail(?: -f)?(?: \w[\w.+-]*@[\w.-]+)+$'

    - name: Start vipd
      ansible.builtin.systemd:
        name: vipd
        enabled: true
        state: started

  handlers:
    - name: Reload vipd
      ansible.builtin.systemd:
        name: vipd
        state: reloaded
      throttle: 1

  post_tasks:
    - name: Wait until the cluster would survive the loss of a host
      ansible.builtin.command: vipctl wait
      changed_when: false
      tags: wait

    # A warning, such as filtered VRRP, does not keep the cluster from being ready.
    - name: Read the status
      ansible.builtin.command: vipctl status
      register: status
      changed_when: false
      failed_when: false

    - name: Show what still needs attention
      ansible.builtin.debug:
        var: status.stdout_lines
      when: status.rc | default(0) != 0
