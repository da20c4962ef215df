<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" epoch="8" num_updates="0" admin_epoch="0">
  <configuration>
    <crm_config>
      <cluster_property_set id="cib-bootstrap-options">
        <nvpair id="cib-bootstrap-options-stonith-enabled" name="stonith-enabled" value="false"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="lb1"/>
      <node id="2" uname="lb2"/>
    </nodes>
    <resources>
      <primitive id="files" class="ocf" type="Filesystem" provider="heartbeat">
        <instance_attributes id="files-instance_attributes">
          <nvpair id="files-instance_attributes-device" name="device" value="/dev/vdb"/>
          <nvpair id="files-instance_attributes-directory" name="directory" value="/srv"/>
          <nvpair id="files-instance_attributes-fstype" name="fstype" value="ext4"/>
        </instance_attributes>
        <operations>
          <op name="monitor" interval="20s" timeout="40s" id="files-monitor-interval-20s"/>
          <op name="start" interval="0s" timeout="60s" id="files-start-interval-0s"/>
          <op name="stop" interval="0s" timeout="60s" id="files-stop-interval-0s"/>
        </operations>
      </primitive>
      <primitive id="nfs-address" class="ocf" type="IPaddr2" provider="heartbeat">
        <instance_attributes id="nfs-address-instance_attributes">
          <nvpair id="nfs-address-instance_attributes-ip" name="ip" value="192.0.2.103"/>
        </instance_attributes>
        <operations>
          <op name="monitor" interval="10s" timeout="20s" id="nfs-address-monitor-interval-10s"/>
          <op name="start" interval="0s" timeout="20s" id="nfs-address-start-interval-0s"/>
          <op name="stop" interval="0s" timeout="20s" id="nfs-address-stop-interval-0s"/>
        </operations>
      </primitive>
      <primitive id="free-address" class="ocf" type="IPaddr2" provider="heartbeat">
        <instance_attributes id="free-address-instance_attributes">
          <nvpair id="free-address-instance_attributes-ip" name="ip" value="192.0.2.104"/>
        </instance_attributes>
        <operations>
          <op name="monitor" interval="10s" timeout="20s" id="free-address-monitor-interval-10s"/>
          <op name="start" interval="0s" timeout="20s" id="free-address-start-interval-0s"/>
          <op name="stop" interval="0s" timeout="20s" id="free-address-stop-interval-0s"/>
        </operations>
      </primitive>
    </resources>
    <constraints>
      <rsc_colocation rsc="nfs-address" with-rsc="files" score="INFINITY" id="colocation-nfs-address-files-INFINITY"/>
    </constraints>
  </configuration>
  <status/>
</cib>
