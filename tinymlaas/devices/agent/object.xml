<?xml version="1.0" encoding="UTF-8"?>
<LWM2M xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
       xsi:noNamespaceSchemaLocation="http://openmobilealliance.org/tech/profiles/LWM2M-v1_1.xsd">
  <Object ObjectType="MODefinition">
    <Name>Inference Module Host</Name>
    <Description1>What a device offers to an inference module, and which one it runs.</Description1>
    <ObjectID>26241</ObjectID>
    <ObjectURN>urn:oma:lwm2m:x:26241:1.1</ObjectURN>
    <LWM2MVersion>1.1</LWM2MVersion>
    <ObjectVersion>1.1</ObjectVersion>
    <MultipleInstances>Single</MultipleInstances>
    <Mandatory>Optional</Mandatory>
    <Resources>
      <Item ID="0">
        <Name>Board</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>String</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Name of the board in the catalogue of tinymlaas, or empty.</Description>
      </Item>
      <Item ID="1">
        <Name>Core</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Mandatory</Mandatory>
        <Type>String</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Processor core as GCC names it, such as cortex-m4.</Description>
      </Item>
      <Item ID="2">
        <Name>FPU</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Mandatory</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration>0..2</RangeEnumeration>
        <Units></Units>
        <Description>Floating-point unit: 0 none, 1 single precision, 2 double precision.</Description>
      </Item>
      <Item ID="3">
        <Name>Vector Extension</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Mandatory</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration>0..2</RangeEnumeration>
        <Units></Units>
        <Description>M-profile vector extension: 0 none, 1 integer, 2 floating point.</Description>
      </Item>
      <Item ID="4">
        <Name>DSP Extension</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Mandatory</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration>0..1</RangeEnumeration>
        <Units></Units>
        <Description>1 if the core has the DSP extension.</Description>
      </Item>
      <Item ID="5">
        <Name>Arena Size</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Mandatory</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units>B</Units>
        <Description>Bytes of RAM that a module may use.</Description>
      </Item>
      <Item ID="6">
        <Name>Slot Size</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Mandatory</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units>B</Units>
        <Description>Bytes of each of the two slots for modules.</Description>
      </Item>
      <Item ID="7">
        <Name>Underlying Software</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>String</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Operating system and version, or empty.</Description>
      </Item>
      <Item ID="8">
        <Name>Peripherals</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>String</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Sensors and other peripherals, separated by commas.</Description>
      </Item>
      <Item ID="9">
        <Name>Active Version</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Mandatory</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Version of the module that runs; 0 if there is none. With a Code Id, 1 stands for the linked weights.</Description>
      </Item>
      <Item ID="10">
        <Name>Active Digest</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Mandatory</Mandatory>
        <Type>Opaque</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>SHA-256 of the content of the module that runs.</Description>
      </Item>
      <Item ID="11">
        <Name>Newest Version</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Mandatory</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Newest version that was ever active; no older package is taken.</Description>
      </Item>
      <Item ID="12">
        <Name>Received</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units>B</Units>
        <Description>Bytes of the package in delivery that have arrived.</Description>
      </Item>
      <Item ID="13">
        <Name>Float ABI</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration>0..2</RangeEnumeration>
        <Units></Units>
        <Description>How the firmware passes floats: 0 soft, 1 softfp, 2 hard.</Description>
      </Item>
      <Item ID="14">
        <Name>Slots</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Number of slots for modules.</Description>
      </Item>
      <Item ID="15">
        <Name>Active Name</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>String</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Name of the module that runs; empty if there is none.</Description>
      </Item>
      <Item ID="16">
        <Name>Required Interface</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>String</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Inputs and outputs that the firmware is written for, as int8[490]-&gt;int8[12], cut at 120 characters; * for any. If it is empty, a new module must have those of the running one, unless Install (9/0/4) has the argument 1.</Description>
      </Item>
      <Item ID="17">
        <Name>Active Interface</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>String</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Inputs and outputs of the module that runs, likewise; empty if there is none.</Description>
      </Item>
      <Item ID="18">
        <Name>Stack</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units>B</Units>
        <Description>Stack that the firmware has for a module; 0 if it does not say.</Description>
      </Item>
      <Item ID="19">
        <Name>Trial</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration>0..2</RangeEnumeration>
        <Units></Units>
        <Description>0 the running module is confirmed, or there is none; 1 a new module waits for its self-test; 2 the running module is on trial.</Description>
      </Item>
      <Item ID="20">
        <Name>Return</Name>
        <Operations>E</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type></Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Tests the module that the active one replaced and, if it passes, goes back to it.</Description>
      </Item>
      <Item ID="21">
        <Name>Confirm</Name>
        <Operations>E</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type></Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Ends the trial of the running module, which stays.</Description>
      </Item>
      <Item ID="22">
        <Name>Fault</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration>0..13</RangeEnumeration>
        <Units></Units>
        <Description>Why the last module was refused or given up: 0 it was not, 1 self-test, 2 crashes on trial, 3 errors on trial, 4 rejected by the firmware, 5 other inputs or outputs, 6 too much stack, 7 flash cannot be written, 8 damaged slot (that version is accepted again), 9 resets on trial, 10 its key was revoked, 11 it is not weights for the firmware's code, 12 a later firmware has other linked weights, 13 firmware or foreign data lies in the agent's flash.</Description>
      </Item>
      <Item ID="23">
        <Name>Fault Version</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Version of the module that Fault is about.</Description>
      </Item>
      <Item ID="24">
        <Name>Counters</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Opaque</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Little-endian, and may grow at its end. Six numbers of 32 bits: version, inferences, errors, inferences with saturated input, mean and longest time in microseconds. Resets and crashes since the module was activated, 8 bits each. Why the former module is not compared (enum tinymlaas_obstacle in module.h), and the share of the mean time that went into comparing it, in 256ths: 8 bits each, and 0 from earlier agents. Histograms with bins of 16 bits, halved when one fills: 16 for the class modulo 16, and 8 for its confidence. Newer agents add two numbers of 32 bits: a random label of this series of counts, and the meaning of the first output from the image's header. All but resets and crashes begin at 0 with each module, and with each start that finds no retained copy; the label then changes.</Description>
      </Item>
      <Item ID="25">
        <Name>Compression</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration>0..0</RangeEnumeration>
        <Units></Units>
        <Description>Present if the device takes compressed images. 0: as a delta from version 0.</Description>
      </Item>
      <Item ID="26">
        <Name>Trusted Keys</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Opaque</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>The version of the keys in force (32 bits, little-endian), then the first 8 bytes of the fingerprints of the root (zeros if the device takes no key list) and of each key that may sign images. Empty if the firmware does not name its keys.</Description>
      </Item>
      <Item ID="27">
        <Name>Key List</Name>
        <Operations>W</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Opaque</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>A signed list of 512 bytes that replaces the trusted keys.</Description>
      </Item>
      <Item ID="28">
        <Name>Report</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Opaque</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>All that changes while a firmware runs, in 104 bytes, and in 196 more the comparison with the former module: struct slots_report in slots.h. A read of the whole instance may leave it out.</Description>
      </Item>
      <Item ID="29">
        <Name>Code Id</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Opaque</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>The 32 bytes that name the updatable module in the firmware. The device then takes only images of weights with this id. Another 8 bytes may follow, which tell its linked weights from others. Empty or absent if it takes images of code.</Description>
      </Item>
      <Item ID="30">
        <Name>Scaled Tensors</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Integer</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Bit n is set if the firmware follows the scale and zero point of tensor n, inputs first, so that a new module may change them. Bit 30 stands for all later tensors too.</Description>
      </Item>
      <Item ID="31">
        <Name>Unfinished Packages</Name>
        <Operations>R</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Opaque</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Four little-endian numbers of 32 bits: the bytes held of an unfinished package of object 9, their CRC-32, and the same for object 5. Such a package goes on with another that consists of TMLR, that number of bytes in 32 bits, and the remaining bytes.</Description>
      </Item>
      <Item ID="40">
        <Name>Delta</Name>
        <Operations>W</Operations>
        <MultipleInstances>Single</MultipleInstances>
        <Mandatory>Optional</Mandatory>
        <Type>Opaque</Type>
        <RangeEnumeration></RangeEnumeration>
        <Units></Units>
        <Description>Takes a delta in the place of resource 9/0/2, on a client whose engine refuses the content format of deltas.</Description>
      </Item>
    </Resources>
    <Description2></Description2>
  </Object>
</LWM2M>
