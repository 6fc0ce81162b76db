//! Semantic types and their units, which are built into DTDL v2 and part of the QuantitativeTypes extension in v3.

/// Semantic types and their units as `name=symbol`. A `+` marks an entry that DTDL v2 does not have.
const QUANTITIES: &[(&str, &str)] = &[
    (
        "Acceleration",
        "metrePerSecondSquared=m/s² centimetrePerSecondSquared=cm/s² gForce=g",
    ),
    (
        "Angle Latitude Longitude",
        "radian=rad degreeOfArc=° minuteOfArc=′ secondOfArc=″ turn=tr",
    ),
    ("AngularAcceleration", "radianPerSecondSquared=rad/s²"),
    (
        "AngularVelocity",
        "radianPerSecond=rad/s degreePerSecond=°/s revolutionPerSecond=r/s revolutionPerMinute=rpm",
    ),
    (
        "+ApparentEnergy",
        "voltAmpereHour=VAh kilovoltAmpereHour=kVAh megavoltAmpereHour=MVAh gigavoltAmpereHour=GVAh",
    ),
    (
        "+ApparentPower",
        "voltAmpere=VA millivoltAmpere=mVA kilovoltAmpere=kVA megavoltAmpere=MVA gigavoltAmpere=GVA",
    ),
    (
        "Area",
        "squareMetre=m² squareCentimetre=cm² squareMillimetre=mm² squareKilometre=km² hectare=ha squareFoot=ft² \
         squareInch=in² acre=ac",
    ),
    (
        "Capacitance",
        "farad=F millifarad=mF microfarad=µF nanofarad=nF picofarad=pF",
    ),
    ("Current", "ampere=A microampere=µA milliampere=mA +kiloampere=kA"),
    (
        "DataRate",
        "bitPerSecond=bit/s kibibitPerSecond=Kibit/s mebibitPerSecond=Mibit/s gibibitPerSecond=Gibit/s \
         tebibitPerSecond=Tibit/s exbibitPerSecond=Eibit/s zebibitPerSecond=Zibit/s yobibitPerSecond=Yibit/s \
         bytePerSecond=B/s kibibytePerSecond=KiB/s mebibytePerSecond=MiB/s gibibytePerSecond=GiB/s \
         tebibytePerSecond=TiB/s exbibytePerSecond=EiB/s zebibytePerSecond=ZiB/s yobibytePerSecond=YiB/s",
    ),
    (
        "DataSize",
        "bit=bit kibibit=Kibit mebibit=Mibit gibibit=Gibit tebibit=Tibit exbibit=Eibit zebibit=Zibit \
         yobibit=Yibit byte=B kibibyte=KiB mebibyte=MiB gibibyte=GiB tebibyte=TiB exbibyte=EiB zebibyte=ZiB \
         yobibyte=YiB",
    ),
    (
        "Density Humidity",
        "kilogramPerCubicMetre=kg/m³ gramPerCubicMetre=g/m³ +milligramPerCubicMetre=mg/m³ \
         +microgramPerCubicMetre=µg/m³",
    ),
    (
        "Length Distance",
        "metre=m centimetre=cm millimetre=mm micrometre=µm nanometre=nm kilometre=km foot=ft inch=in mile=mi \
         nauticalMile=nmi astronomicalUnit=au",
    ),
    ("ElectricCharge", "coulomb=C +ampereHour=Ah +milliampereHour=mAh"),
    (
        "Energy",
        "joule=J kilojoule=kJ megajoule=MJ gigajoule=GJ electronvolt=eV megaelectronvolt=MeV kilowattHour=kWh \
         +milliwattHour=mWh +wattHour=Wh +megawattHour=MWh +gigawattHour=GWh +terawattHour=TWh \
         +britishThermalUnit=Btu +kiloBritishThermalUnit=kBtu",
    ),
    ("Force Thrust", "newton=N pound=lbf ounce=ozf ton=tonf"),
    (
        "Frequency",
        "hertz=Hz kilohertz=kHz megahertz=MHz gigahertz=GHz +millihertz=mHz",
    ),
    ("Illuminance", "lux=lx footcandle=fc"),
    ("Inductance", "henry=H millihenry=mH microhenry=µH"),
    (
        "+IonizingRadiationDose",
        "sievert=Sv millisievert=mSv microsievert=µSv gray=Gy milligray=mGy microgray=µGy",
    ),
    ("+Irradiance", "wattPerSquareMetre=W/m²"),
    ("Luminance", "candelaPerSquareMetre=cd/m²"),
    ("LuminousFlux", "lumen=lm"),
    ("LuminousIntensity", "candela=cd"),
    ("MagneticFlux", "weber=Wb maxwell=Mx"),
    (
        "MagneticInduction",
        "tesla=T +millitesla=mT +microtesla=µT +nanotesla=nT +gauss=G",
    ),
    (
        "Mass",
        "kilogram=kg gram=g milligram=mg microgram=µg tonne=t slug=slug +massPound=lb",
    ),
    (
        "MassFlowRate",
        "gramPerSecond=g/s kilogramPerSecond=kg/s gramPerHour=g/h kilogramPerHour=kg/h +massPoundPerHour=lb/h",
    ),
    (
        "Power Luminosity +EnergyRate",
        "watt=W microwatt=µW milliwatt=mW kilowatt=kW megawatt=MW gigawatt=GW horsepower=hp \
         kilowattHourPerYear=kWh/a +joulePerSecond=J/s +joulePerHour=J/h +kilojoulePerSecond=kJ/s \
         +kilojoulePerHour=kJ/h +megajoulePerHour=MJ/h +gigajoulePerHour=GJ/h +britishThermalUnitPerHour=Btu/h \
         +kiloBritishThermalUnitPerHour=kBtu/h +tonOfRefrigeration=TR",
    ),
    (
        "Pressure",
        "pascal=Pa kilopascal=kPa bar=bar millibar=mbar millimetresOfMercury=mmHg poundPerSquareInch=psi \
         inchesOfMercury=inHg inchesOfWater=inH₂O +decapascal=daPa +hectopascal=hPa",
    ),
    (
        "+Radioactivity",
        "becquerel=Bq kilobecquerel=kBq megabecquerel=MBq gigabecquerel=GBq",
    ),
    (
        "+ReactiveEnergy",
        "voltAmpereReactiveHour=varh kilovoltAmpereReactiveHour=kvarh megavoltAmpereReactiveHour=Mvarh \
         gigavoltAmpereReactiveHour=Gvarh",
    ),
    (
        "+ReactivePower",
        "voltAmpereReactive=var millivoltAmpereReactive=mvar kilovoltAmpereReactive=kvar \
         megavoltAmpereReactive=Mvar gigavoltAmpereReactive=Gvar",
    ),
    (
        "+Concentration RelativeHumidity +RelativeDensity",
        "unity percent=% +partsPerMillion=ppm +partsPerBillion=ppb +partsPerTrillion=ppt +partsPerQuadrillion=ppq",
    ),
    ("Resistance", "ohm=Ω milliohm=mΩ kiloohm=kΩ megaohm=MΩ"),
    ("SoundPressure", "decibel=dB bel=B"),
    ("Temperature", "kelvin=K degreeCelsius=°C degreeFahrenheit=°F"),
    (
        "TimeSpan",
        "second=s millisecond=ms microsecond=µs nanosecond=ns minute=min hour=h day=d year=a",
    ),
    ("Torque", "newtonMetre=N·m"),
    (
        "Velocity",
        "metrePerSecond=m/s centimetrePerSecond=cm/s kilometrePerSecond=km/s metrePerHour=m/h \
         kilometrePerHour=km/h milePerHour=mph milePerSecond=mi/s knot=kn +footPerSecond=ft/s",
    ),
    ("Voltage", "volt=V millivolt=mV microvolt=µV kilovolt=kV megavolt=MV"),
    (
        "Volume",
        "cubicMetre=m³ cubicCentimetre=cm³ litre=l millilitre=ml cubicFoot=ft³ cubicInch=in³ fluidOunce=fl.oz \
         gallon=gal",
    ),
    (
        "VolumeFlowRate",
        "litrePerSecond=l/s millilitrePerSecond=ml/s litrePerHour=l/h millilitrePerHour=ml/h \
         +litrePerMinute=l/min +millilitrePerMinute=ml/min +cubicMetrePerSecond=m³/s +cubicMetrePerMinute=m³/min \
         +cubicMetrePerHour=m³/h +cubicFootPerMinute=ft³/min +gallonPerMinute=gal/min +gallonPerHour=gal/h",
    ),
];

/// The names of the units of a semantic type; `None` if the DTDL version does not define the type.
pub(crate) fn allowed_units(semantic_type: &str, version: u8) -> Option<Vec<&'static str>> {
    let (_, units) = QUANTITIES
        .iter()
        .find(|(types, _)| entries(types, version).any(|(name, _)| name == semantic_type))?;
    Some(entries(units, version).map(|(name, _)| name).collect())
}

/// The symbol of a unit, or its name if it has none.
pub(crate) fn symbol(unit: &str) -> &str {
    let mut units = QUANTITIES.iter().flat_map(|(_, units)| entries(units, 3));
    units.find(|(name, _)| *name == unit).map_or(unit, |(_, symbol)| symbol)
}

/// The semantic type and unit name for a SenML unit (RFC 8428, RFC 8798); `None` if DTDL has no equivalent.
pub(crate) fn from_senml(unit: &str) -> Option<(&'static str, &'static str)> {
    let wanted = match unit {
        "%RH" => return Some(("RelativeHumidity", "percent")),
        "lat" => return Some(("Latitude", "degreeOfArc")),
        "lon" => return Some(("Longitude", "degreeOfArc")),
        "g" => return Some(("Mass", "gram")),
        "Cel" => "°C".to_owned(),
        "Ohm" => "Ω".to_owned(),
        "deg" => "°".to_owned(),
        "Bspl" => return Some(("SoundPressure", "bel")),
        // In SenML, `%` is a ratio from 0 to 1, like `/`.
        "/" | "%" => "unity".to_owned(),
        "/100" | "%EL" => "%".to_owned(),
        other => other.replace('2', "²").replace('3', "³").replace('u', "µ"),
    };
    QUANTITIES.iter().find_map(|(types, units)| {
        let (name, _) = entries(units, 3).find(|(_, symbol)| *symbol == wanted)?;
        Some((entries(types, 3).next()?.0, name))
    })
}

fn entries(list: &'static str, version: u8) -> impl Iterator<Item = (&'static str, &'static str)> {
    list.split(' ')
        .filter(move |entry| version > 2 || !entry.starts_with('+'))
        .map(|entry| entry.trim_start_matches('+'))
        .map(|entry| entry.split_once('=').unwrap_or((entry, entry)))
}
