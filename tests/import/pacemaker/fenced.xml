<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" epoch="23" num_updates="0" admin_epoch="0">
  <configuration>
    <crm_config/>
    <nodes>
      <node id="1" uname="lb1"/>
      <node id="2" uname="lb2"/>
      <node id="3" uname="lb3"/>
    </nodes>
    <resources>
      <group id="front">
        <primitive id="vip" class="ocf" type="IPaddr2" provider="heartbeat">
          <instance_attributes id="vip-instance_attributes">
            <nvpair id="vip-instance_attributes-cidr_netmask" name="cidr_netmask" value="24"/>
            <nvpair id="vip-instance_attributes-iflabel" name="iflabel" value="web"/>
            <nvpair id="vip-instance_attributes-ip" name="ip" value="192.0.2.100"/>
            <nvpair id="vip-instance_attributes-nic" name="nic" value="eth0"/>
          </instance_attributes>
          <operations>
            <op name="monitor" interval="10s" timeout="20s" id="vip-monitor-interval-10s"/>
            <op name="start" interval="0s" timeout="20s" id="vip-start-interval-0s"/>
            <op name="stop" interval="0s" timeout="20s" id="vip-stop-interval-0s"/>
          </operations>
        </primitive>
        <primitive id="pooler" class="systemd" type="pgbouncer">
          <operations>
            <op name="monitor" interval="60s" id="pooler-monitor-interval-60s"/>
          </operations>
        </primitive>
        <primitive id="proxy" class="systemd" type="haproxy">
          <meta_attributes id="proxy-meta_attributes">
            <nvpair id="proxy-meta_attributes-failure-timeout" name="failure-timeout" value="5min"/>
            <nvpair id="proxy-meta_attributes-migration-threshold" name="migration-threshold" value="2"/>
          </meta_attributes>
          <operations>
            <op name="monitor" interval="60s" id="proxy-monitor-interval-60s"/>
            <op name="start" timeout="45s" interval="0s" id="proxy-start-interval-0s"/>
          </operations>
        </primitive>
      </group>
      <primitive id="bmc1" class="stonith" type="fence_ipmilan">
        <instance_attributes id="bmc1-instance_attributes">
          <nvpair id="bmc1-instance_attributes-ip" name="ip" value="10.0.0.1"/>
          <nvpair id="bmc1-instance_attributes-lanplus" name="lanplus" value="1"/>
          <nvpair id="bmc1-instance_attributes-password" name="password" value="quince"/>
          <nvpair id="bmc1-instance_attributes-pcmk_host_list" name="pcmk_host_list" value="lb1"/>
          <nvpair id="bmc1-instance_attributes-username" name="username" value="admin"/>
        </instance_attributes>
        <operations>
          <op name="monitor" interval="60s" id="bmc1-monitor-interval-60s"/>
        </operations>
      </primitive>
      <primitive id="bmc2" class="stonith" type="fence_ipmilan">
        <instance_attributes id="bmc2-instance_attributes">
          <nvpair id="bmc2-instance_attributes-ip" name="ip" value="10.0.0.2"/>
          <nvpair id="bmc2-instance_attributes-lanplus" name="lanplus" value="1"/>
          <nvpair id="bmc2-instance_attributes-password" name="password" value="quince"/>
          <nvpair id="bmc2-instance_attributes-pcmk_host_list" name="pcmk_host_list" value="lb2"/>
          <nvpair id="bmc2-instance_attributes-username" name="username" value="admin"/>
        </instance_attributes>
        <operations>
          <op name="monitor" interval="60s" id="bmc2-monitor-interval-60s"/>
        </operations>
      </primitive>
      <primitive id="bmc3" class="stonith" type="fence_ipmilan">
        <instance_attributes id="bmc3-instance_attributes">
          <nvpair id="bmc3-instance_attributes-ip" name="ip" value="10.0.0.3"/>
          <nvpair id="bmc3-instance_attributes-lanplus" name="lanplus" value="1"/>
          <nvpair id="bmc3-instance_attributes-password" name="password" value="quince"/>
          <nvpair id="bmc3-instance_attributes-pcmk_host_list" name="pcmk_host_list" value="lb3"/>
          <nvpair id="bmc3-instance_attributes-username" name="username" value="admin"/>
        </instance_attributes>
        <operations>
          <op name="monitor" interval="60s" id="bmc3-monitor-interval-60s"/>
        </operations>
      </primitive>
      <primitive id="pdu" class="stonith" type="fence_apc">
        <instance_attributes id="pdu-instance_attributes">
          <nvpair id="pdu-instance_attributes-ip" name="ip" value="10.0.0.9"/>
          <nvpair id="pdu-instance_attributes-password" name="password" value="medlar"/>
          <nvpair id="pdu-instance_attributes-pcmk_host_map" name="pcmk_host_map" value="lb1:1,2;lb2:3;lb3:4"/>
          <nvpair id="pdu-instance_attributes-pcmk_off_timeout" name="pcmk_off_timeout" value="30"/>
          <nvpair id="pdu-instance_attributes-username" name="username" value="apc"/>
        </instance_attributes>
        <operations>
          <op name="monitor" interval="60s" id="pdu-monitor-interval-60s"/>
        </operations>
      </primitive>
    </resources>
    <constraints>
      <rsc_location id="location-front-lb2-100" rsc="front" node="lb2" score="100"/>
      <rsc_location id="location-front-lb3--INFINITY" rsc="front" node="lb3" score="-INFINITY"/>
    </constraints>
    <rsc_defaults>
      <meta_attributes id="rsc_defaults-meta_attributes">
        <nvpair id="rsc_defaults-meta_attributes-resource-stickiness" name="resource-stickiness" value="10"/>
      </meta_attributes>
    </rsc_defaults>
    <fencing-topology>
      <fencing-level index="1" devices="bmc1" target="lb1" id="fl-lb1-1"/>
      <fencing-level index="2" devices="pdu" target="lb1" id="fl-lb1-2"/>
      <fencing-level index="1" devices="bmc2" target="lb2" id="fl-lb2-1"/>
      <fencing-level index="2" devices="pdu" target="lb2" id="fl-lb2-2"/>
      <fencing-level index="1" devices="bmc3" target="lb3" id="fl-lb3-1"/>
      <fencing-level index="2" devices="pdu" target="lb3" id="fl-lb3-2"/>
    </fencing-topology>
    <alerts>
      <alert id="log" path="/usr/local/bin/alert">
        <recipient id="log-recipient" value="/var/log/alerts"/>
      </alert>
    </alerts>
  </configuration>
  <status/>
</cib>
