"""Makes an account in moto, turns its checks of signatures and rights on, and prints what it made."""

import json
import sys
import urllib.request

import boto3

endpoint, policy = sys.argv[1:]
session = boto3.Session("set-up", "set-up", region_name="us-east-1")
ec2, iam, sts = (session.client(name, endpoint_url=endpoint) for name in ("ec2", "iam", "sts"))

vpc = ec2.create_vpc(CidrBlock="192.0.2.0/24")["Vpc"]["VpcId"]
subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="192.0.2.0/24")["Subnet"]["SubnetId"]
instances = []
for number in range(3):
    instance = ec2.run_instances(
        ImageId="ami-12c6146b", MinCount=1, MaxCount=1, SubnetId=subnet, PrivateIpAddress=f"192.0.2.1{number}"
    )["Instances"][0]
    eni = instance["NetworkInterfaces"][0]["NetworkInterfaceId"]
    ec2.modify_network_interface_attribute(NetworkInterfaceId=eni, SourceDestCheck={"Value": number == 2})
    instances.append({"id": instance["InstanceId"], "eni": eni})

# moto compares every request to EC2 with the resource "*". The lab's own fake checks the names.
policy = json.loads(policy)
for statement in policy["Statement"]:
    statement["Resource"] = "*"
role = iam.create_role(RoleName="vipd", AssumeRolePolicyDocument="{}")["Role"]["Arn"]
iam.put_role_policy(RoleName="vipd", PolicyName="vipd", PolicyDocument=json.dumps(policy))
login = sts.assume_role(RoleArn=role, RoleSessionName="vipd")["Credentials"]
iam.create_user(UserName="nobody")
made = {
    "instances": instances,
    "tables": ",".join(ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"] for _ in range(2)),
    "elastic": ec2.allocate_address(Domain="vpc")["PublicIp"],
    "role": {**login, "Token": login["SessionToken"], "Code": "Success"},
    "nobody": iam.create_access_key(UserName="nobody")["AccessKey"],
}
urllib.request.urlopen(urllib.request.Request(f"{endpoint}/moto-api/reset-auth", b"0", {"Content-Type": "text/plain"}))
print(json.dumps(made, default=str))
